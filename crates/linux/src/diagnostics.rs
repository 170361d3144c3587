//! Probes, captures and trials that examine this host and its paths to others.

pub mod capture;
pub mod path;
pub mod trace;
pub mod trial;
