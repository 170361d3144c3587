//! Where messages of HTTP/1.1 begin and end (RFC 9112).
//!
//! The proxy forwards bytes unchanged, so it only needs to find the end of a message: by its length, by its chunks, or
//! at the end of the connection. The last also applies to upgrades and Docker's hijacked streams, after which both
//! sides send freely.

/// The largest message head, in bytes. Docker Engine has the same limit.
pub const HEAD_BYTES_MAX: usize = 1 << 20;
/// Most fields in a head.
const FIELDS_MAX: usize = 256;
/// Longest line between chunks, bytes.
const LINE_BYTES_MAX: usize = 4096;
/// The most bytes after the last chunk.
const TRAILER_BYTES_MAX: usize = 64 << 10;
/// The status that ends HTTP on a connection.
const SWITCHING_PROTOCOLS: u16 = 101;

/// How the end of a body is found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Body {
    /// The body has this many bytes.
    Length(u64),
    /// After the last of its chunks.
    Chunked,
    /// The body ends with the connection. Meanwhile the other side may send too.
    UntilEnd,
}

/// The head of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// `GET`, `POST` …
    pub method: String,
    /// The path with its query, as it was sent.
    pub target: String,
    /// How its body ends.
    pub body: Body,
    /// Whether the client waits for `100 Continue` before it sends the body.
    pub expects_continue: bool,
    /// Whether the content type is JSON.
    pub is_json: bool,
    /// Whether its `Host` is a file path, as old clients send it. Current versions of Docker Engine reject that.
    pub has_odd_host: bool,
}

/// The head of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Response {
    /// The status.
    pub status: u16,
    /// How its body ends.
    pub body: Body,
}

impl Response {
    /// Returns whether this is an interim response, which the final one follows.
    pub const fn is_interim(self) -> bool {
        self.status < 200 && self.status != SWITCHING_PROTOCOLS
    }

    /// Returns whether the status is 2xx.
    pub const fn is_success(self) -> bool {
        self.status >= 200 && self.status < 300
    }
}

/// Why a message is not understood.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FramingError {
    /// Not HTTP/1.
    #[error("invalid HTTP/1.1 message: {0}")]
    Syntax(httparse::Error),
    /// The connection preface of HTTP/2.
    #[error(
        "Weft's Docker proxy does not support HTTP/2: use HTTP/1.1, or connect to Docker Engine directly"
    )]
    Http2,
    /// The head does not end.
    #[error("the HTTP header is too large")]
    HeadTooLarge,
    /// The length of the body is ambiguous.
    #[error("the length of the HTTP message is ambiguous")]
    Length,
    /// The chunked encoding is malformed.
    #[error("malformed HTTP chunk")]
    Chunk,
}

impl From<httparse::Error> for FramingError {
    fn from(error: httparse::Error) -> Self {
        if error == httparse::Error::TooManyHeaders {
            Self::HeadTooLarge
        } else {
            Self::Syntax(error)
        }
    }
}

/// Parses the head of a request, and returns it with its length in bytes. Returns `None` while it is incomplete.
pub fn request(bytes: &[u8]) -> Result<Option<(Request, usize)>, FramingError> {
    if bytes.starts_with(b"PRI * HTTP/2") {
        return Err(FramingError::Http2);
    }

    let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
    let mut parsed = httparse::Request::new(&mut fields);
    let httparse::Status::Complete(length) = parsed.parse(bytes)? else {
        return unfinished(bytes);
    };

    let text = |text: Option<&str>| text.unwrap_or_default().to_owned();
    let has = |name, expected: &str| {
        values(parsed.headers, name).any(|v| v.eq_ignore_ascii_case(expected))
    };
    let is_json = values(parsed.headers, "content-type").any(|value| {
        let kind = value.split(';').next().unwrap_or_default().trim();
        kind.eq_ignore_ascii_case("application/json")
    });

    let request = Request {
        method: text(parsed.method),
        target: text(parsed.path),
        body: declared(parsed.headers, parsed.version)?.unwrap_or(Body::Length(0)),
        expects_continue: has("expect", "100-continue"),
        is_json,
        has_odd_host: values(parsed.headers, "host").any(|host| host.starts_with('/')),
    };
    Ok(Some((request, length)))
}

/// Parses the head of the response to a request of this method, and returns it with its length in bytes. Returns `None`
/// while it is incomplete.
pub fn response(bytes: &[u8], method: &str) -> Result<Option<(Response, usize)>, FramingError> {
    let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
    let mut parsed = httparse::Response::new(&mut fields);
    let httparse::Status::Complete(length) = parsed.parse(bytes)? else {
        return unfinished(bytes);
    };
    let status = parsed.code.unwrap_or_default();
    let body = match status {
        SWITCHING_PROTOCOLS => Body::UntilEnd,
        100..=199 | 204 | 304 => Body::Length(0),
        _ if method == "HEAD" => Body::Length(0),
        _ => declared(parsed.headers, parsed.version)?.unwrap_or(Body::UntilEnd),
    };
    Ok(Some((Response { status, body }, length)))
}

/// Returns `None` for a head that is incomplete, or an error if it has reached the size limit.
fn unfinished<T>(bytes: &[u8]) -> Result<Option<T>, FramingError> {
    if bytes.len() >= HEAD_BYTES_MAX {
        return Err(FramingError::HeadTooLarge);
    }
    Ok(None)
}

/// Returns how the header fields delimit the body. Fails wherever two parsers could disagree.
fn declared(
    fields: &[httparse::Header<'_>],
    version: Option<u8>,
) -> Result<Option<Body>, FramingError> {
    let mut codings = values(fields, "transfer-encoding");
    if let Some(coding) = codings.next() {
        let is_plain = coding.eq_ignore_ascii_case("chunked") && codings.next().is_none();
        let is_http_1_1 = version == Some(1);
        if !is_plain || !is_http_1_1 {
            return Err(FramingError::Length);
        }
        return Ok(Some(Body::Chunked));
    }

    let mut lengths = values(fields, "content-length");
    let Some(length) = lengths.next() else {
        return Ok(None);
    };

    let is_number = !length.is_empty() && length.bytes().all(|byte| byte.is_ascii_digit());
    let is_same = lengths.all(|other| other == length);
    let number = length.parse().ok().filter(|_| is_number && is_same);
    number
        .map(|length| Some(Body::Length(length)))
        .ok_or(FramingError::Length)
}

/// Returns the values of a header field. A value that is not UTF-8 is replaced by one that matches nothing.
fn values<'a>(
    fields: &'a [httparse::Header<'a>],
    name: &'static str,
) -> impl Iterator<Item = &'a str> {
    let matching = fields
        .iter()
        .filter(move |field| field.name.eq_ignore_ascii_case(name));
    matching.map(|field| std::str::from_utf8(field.value).map_or("\u{fffd}", str::trim))
}

/// Returns the head for a new body of `length` bytes, or for its own body if that is `None`. A `Host` that Docker
/// Engine would reject is replaced.
pub fn with_length(head: &[u8], length: Option<usize>) -> Vec<u8> {
    let mut lines = head.split_inclusive(|byte| *byte == b'\n');
    let mut changed: Vec<u8> = lines.next().unwrap_or_default().to_vec();
    for line in lines {
        let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
        let has_name = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
        let is_about_body = ["content-length", "transfer-encoding", "trailer", "expect"]
            .into_iter()
            .any(has_name);
        let is_end = line == b"\r\n" || line == b"\n";
        let is_dropped = is_end || length.is_some() && is_about_body;
        if has_name("host") && value_starts_with_slash(line) {
            changed.extend_from_slice(b"Host: docker\r\n");
        } else if !is_dropped {
            changed.extend_from_slice(line);
        }
    }

    if let Some(length) = length {
        changed.extend_from_slice(format!("Content-Length: {length}\r\n").as_bytes());
    }
    changed.extend_from_slice(b"\r\n");
    changed
}

/// Returns the same head with a JSON content type, for a request that had no body.
pub fn with_json_type(head: &[u8]) -> Vec<u8> {
    let lines = head.split_inclusive(|byte| *byte == b'\n');
    let mut lines = lines.filter(|line| !line.to_ascii_lowercase().starts_with(b"content-type:"));
    let first = [
        lines.next().unwrap_or_default(),
        b"Content-Type: application/json\r\n",
    ];
    first.into_iter().chain(lines).flatten().copied().collect()
}

/// Returns the frames that refuse an HTTP/2 connection: empty SETTINGS, and GOAWAY with the reason (RFC 9113, 6.8).
pub fn http2_refusal() -> Vec<u8> {
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;
    const HTTP_1_1_REQUIRED: u32 = 0xd;
    // The header has a 24-bit length, the type, no flags and stream 0.
    let frame = |kind: u8, payload: &[u8]| {
        [
            &(payload.len() as u64).to_be_bytes()[5..],
            &[kind, 0, 0, 0, 0, 0],
            payload,
        ]
        .concat()
    };

    let last_stream = [0; 4];
    let reason = FramingError::Http2.to_string();
    let payload = [
        &last_stream,
        &HTTP_1_1_REQUIRED.to_be_bytes(),
        reason.as_bytes(),
    ]
    .concat();
    [frame(SETTINGS, &[]), frame(GOAWAY, &payload)].concat()
}

fn value_starts_with_slash(line: &[u8]) -> bool {
    let value = line.iter().skip_while(|byte| **byte != b':').skip(1);
    value.into_iter().find(|byte| !byte.is_ascii_whitespace()) == Some(&b'/')
}

/// The unread part of a body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rest(State);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// This many bytes remain.
    Length(u64),
    UntilEnd,
    /// In the line with a chunk's length.
    Size {
        size: u64,
        is_number: bool,
        length: usize,
    },
    /// In a chunk, of which this many bytes remain.
    Chunk(u64),
    /// In the CRLF after a chunk.
    ChunkEnd {
        has_return: bool,
    },
    /// In the trailer. `line` counts the bytes of the current line, and `length` those of the whole trailer.
    Trailer {
        line: usize,
        length: usize,
    },
    Over,
}

/// At the beginning of a chunk.
const SIZE: State = State::Size {
    size: 0,
    is_number: true,
    length: 0,
};

impl Rest {
    /// Starts at the beginning of a body.
    pub const fn new(body: Body) -> Self {
        Self(match body {
            Body::Length(0) => State::Over,
            Body::Length(length) => State::Length(length),
            Body::Chunked => SIZE,
            Body::UntilEnd => State::UntilEnd,
        })
    }

    /// Returns whether the whole body has been read.
    pub fn is_over(&self) -> bool {
        self.0 == State::Over
    }

    /// Consumes more input, and returns how many of the bytes belong to the body. Passes the decoded payload to
    /// `content`.
    pub fn read(
        &mut self,
        bytes: &[u8],
        mut content: impl FnMut(&[u8]),
    ) -> Result<usize, FramingError> {
        let mut read = 0;
        while let Some(rest) = bytes.get(read..).filter(|rest| !rest.is_empty()) {
            match &mut self.0 {
                State::Over => break,
                State::UntilEnd => {
                    content(rest);
                    return Ok(bytes.len());
                }
                State::Length(left) | State::Chunk(left) => {
                    let length = usize::try_from(*left).unwrap_or(usize::MAX).min(rest.len());
                    content(&rest[..length]);
                    read += length;
                    *left -= length as u64;
                    if *left == 0 {
                        let is_chunk = matches!(self.0, State::Chunk(_));
                        self.0 = if is_chunk {
                            State::ChunkEnd { has_return: false }
                        } else {
                            State::Over
                        };
                    }
                }
                State::Size { .. } | State::ChunkEnd { .. } | State::Trailer { .. } => {
                    self.0 = self.0.after(rest[0])?;
                    read += 1;
                }
            }
        }
        Ok(read)
    }
}

impl State {
    /// Returns the state after one byte of chunk framing.
    fn after(self, byte: u8) -> Result<Self, FramingError> {
        Ok(match self {
            Self::Size { length: 0, .. } if !byte.is_ascii_hexdigit() => {
                return Err(FramingError::Chunk);
            }
            Self::Size { length, .. } if length == LINE_BYTES_MAX => {
                return Err(FramingError::Chunk);
            }
            Self::Size { size: 0, .. } if byte == b'\n' => Self::Trailer { line: 0, length: 0 },
            Self::Size { size, .. } if byte == b'\n' => Self::Chunk(size),
            Self::Size {
                size,
                is_number,
                length,
            } => {
                let digit = char::from(byte).to_digit(16).filter(|_| is_number);
                let size = match digit {
                    Some(digit) => size
                        .checked_mul(16)
                        .map(|size| size + u64::from(digit))
                        .ok_or(FramingError::Chunk)?,
                    None => size,
                };
                Self::Size {
                    size,
                    is_number: digit.is_some(),
                    length: length + 1,
                }
            }
            Self::ChunkEnd { has_return: false } if byte == b'\r' => {
                Self::ChunkEnd { has_return: true }
            }
            Self::ChunkEnd { has_return: true } if byte == b'\n' => SIZE,
            Self::ChunkEnd { .. } => return Err(FramingError::Chunk),
            Self::Trailer { length, .. } if length == TRAILER_BYTES_MAX => {
                return Err(FramingError::HeadTooLarge);
            }
            Self::Trailer { line: 0, .. } if byte == b'\n' => Self::Over,
            Self::Trailer { line, length } => Self::Trailer {
                line: match byte {
                    b'\n' => 0,
                    b'\r' => line,
                    _ => line + 1,
                },
                length: length + 1,
            },
            Self::Length(_) | Self::UntilEnd | Self::Chunk(_) | Self::Over => self,
        })
    }
}

#[cfg(test)]
mod tests;
