//! The way to rest: once nothing is lost any more and everybody sees everybody, everything that was
//! asked is answered, nothing stays contested, all rings agree, and everybody can be given another
//! address while there is one.

use super::check::{check_at_rest, held_count};
use super::peer::ident;
use super::scene::{HOSTS, PEERS, Promise, Scene, Wish, name, universe};
use super::world::{Action, Fate, World};

/// Tries it twice: what is in flight arrives, or all of it is lost.
pub fn heal(world: &World, scene: &Scene) -> Result<(), String> {
    for is_lost in [false, true] {
        let mut world = world.clone();
        if is_lost {
            world.queue.clear();
        }
        let how = if is_lost { "lost" } else { "arrived" };
        rest(&mut world, scene).map_err(|reason| format!("after all in flight {how}: {reason}"))?;
    }
    Ok(())
}

fn rest(world: &mut World, scene: &Scene) -> Result<(), String> {
    if let Some((a, b)) = world.cut {
        world.act(scene, &Action::Join(a, b), 0)?;
    }
    world.calm(scene)?;
    served(world, scene)?;
    do_as_operator(world, scene)?;

    check_at_rest(world, scene)?;
    for (wish, fate) in world.fates.iter().enumerate() {
        if *fate == Fate::Waits {
            let peer = scene.wishes[wish].peer(scene);
            return Err(format!(
                "wish {wish} waits forever: {}",
                summary(world, peer)
            ));
        }
    }

    agree(world)?;
    kept(world, scene)?;
    probe(world, scene)
}

/// What is to be served without an operator is.
fn served(world: &World, scene: &Scene) -> Result<(), String> {
    for promise in &scene.staging.promises {
        if let Promise::Served(wish) = *promise
            && let fate @ (Fate::Waits | Fate::Answered(_)) = &world.fates[wish]
        {
            return Err(format!("wish {wish} is not served: {fate:?}"));
        }
    }
    Ok(())
}

/// Addresses are with whom the scene promises.
fn kept(world: &World, scene: &Scene) -> Result<(), String> {
    for promise in &scene.staging.promises {
        let is_kept = match *promise {
            Promise::Served(_) => true,
            Promise::Kept(wish) => {
                let ipam = world.peers[scene.wishes[wish].peer(scene)].ipam.as_ref();
                ipam.is_some_and(|ipam| !ipam.owned(&ident(wish)).is_empty())
            }
            Promise::Owner { host, peer } => {
                let status = world.peers[peer].ipam.as_ref().map(|ipam| ipam.status());
                let entries = status.and_then(|status| status.entries).unwrap_or_default();
                let mut own = entries.iter().filter(|entry| entry.peer == name(peer));
                let address = universe().base() + host;
                own.any(|entry| (entry.token..entry.token + entry.size).contains(&address))
            }
        };
        if !is_kept {
            return Err(format!("not so at rest: {promise:?}"));
        }
    }
    Ok(())
}

/// What a peer that is gone for good had is taken over, and who was away comes back.
fn do_as_operator(world: &mut World, scene: &Scene) -> Result<(), String> {
    for wish in 0..scene.wishes.len() {
        if matches!(
            scene.wishes[wish],
            Wish::TakeOver { .. } | Wish::Return { .. }
        ) && world.can_ask(scene, wish)
        {
            world.act(scene, &Action::Ask(wish), 0)?;
            world.calm(scene)?;
        }
    }
    Ok(())
}

/// All rings tell the same owners and nothing is disputed.
fn agree(world: &World) -> Result<(), String> {
    let mut first = None;
    for peer in &world.peers {
        let Some(ipam) = &peer.ipam else { continue };
        let status = ipam.status();
        if !status.contested.is_empty() || !status.unconfirmed.is_empty() {
            let contested = status.contested;
            let unconfirmed = status.unconfirmed;
            return Err(format!(
                "still disputed at {}: {contested:?}, unconfirmed {unconfirmed:?}",
                peer.number
            ));
        }
        let entries = status.entries.unwrap_or_default();
        let owners: Vec<_> = entries
            .iter()
            .map(|entry| (entry.token, entry.peer))
            .collect();
        let first = first.get_or_insert_with(|| owners.clone());
        if *first != owners {
            return Err(format!(
                "rings differ: {first:?} and, at {}, {owners:?}",
                peer.number
            ));
        }
    }
    Ok(())
}

/// Everybody who stays is given one more address, if there is one.
fn probe(world: &mut World, scene: &Scene) -> Result<(), String> {
    for at in 0..PEERS {
        if world.peers[at].is_gone() || world.has_left(scene, at) || held_count(world)? >= HOSTS {
            continue;
        }
        let before = held_count(world)?;
        world.with(scene, at, 0, |peer, sent| peer.probe(sent))?;
        world.calm(scene)?;
        check_at_rest(world, scene)?;
        if held_count(world)? == before {
            return Err(format!(
                "peer {at} is given nothing: {}",
                summary(world, at)
            ));
        }
    }
    Ok(())
}

fn summary(world: &World, peer: usize) -> String {
    let ipam = world.peers[peer].ipam.as_ref();
    ipam.map_or_else(|| "gone".to_owned(), |ipam| ipam.status().phase.to_string())
}
