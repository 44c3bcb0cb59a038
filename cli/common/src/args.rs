//! The options that locate a cluster, which most commands include. The doc comments on fields are
//! the `--help` text.

use std::{path::PathBuf, time::Duration};

use clap::{Args, ValueEnum};

use crate::address::Address;

/// The help section of the options that locate a cluster and authenticate to it.
pub const CONNECTION_HEADING: &str = "Connection options";

/// Options that locate the cluster: a context, or addresses and a CA certificate.
#[derive(Debug, Clone, Args)]
pub struct ClusterArgs {
    /// Use this context (a saved cluster profile, written by `synod operator claim` or a running
    /// demo); by default $SYNOD_CTX, else the only context, else `demo`
    #[arg(long, value_name = "NAME", help_heading = CONNECTION_HEADING)]
    pub ctx: Option<String>,
    /// Connect to this client address of a node instead of using a context; may be repeated
    #[arg(long, value_name = "HOST:PORT", requires = "ca", value_delimiter = ',', help_heading = CONNECTION_HEADING)]
    pub addr: Vec<Address>,
    /// Trust the CA certificate in this file to verify the nodes
    #[arg(long, value_name = "FILE", requires = "addr", help_heading = CONNECTION_HEADING)]
    pub ca: Option<PathBuf>,
}

/// Connection and authentication options of the commands that act as a user.
#[derive(Debug, Clone, Args)]
pub struct ClientArgs {
    /// Locates the cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Use this session file, as written by `synod login`; by default, the context's session. For
    /// `bench`, the file holds an operator's token or an API key, needed if registration is closed
    #[arg(long, value_name = "FILE", help_heading = CONNECTION_HEADING)]
    pub token_file: Option<PathBuf>,
    /// Connect over QUIC, WebSocket or WebTransport; by default QUIC, falling back to WebSocket if
    /// UDP is blocked (`bench` does not fall back); `rest` is for `bench send` only
    #[arg(long, value_enum, help_heading = CONNECTION_HEADING)]
    pub transport: Option<TransportArg>,
}

/// The value of `--transport`.
#[expect(missing_docs, reason = "clap would print the variants' comments in the help")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum TransportArg {
    #[default]
    Quic,
    Ws,
    WebTransport,
    Rest,
}

impl TryFrom<TransportArg> for synod_client::Transport {
    type Error = crate::exit::Failure;

    fn try_from(transport: TransportArg) -> Result<Self, Self::Error> {
        match transport {
            TransportArg::Quic => Ok(Self::Quic),
            TransportArg::Ws => Ok(Self::WebSocket),
            TransportArg::WebTransport => Ok(Self::WebTransport),
            TransportArg::Rest => {
                Err(Self::Error::usage("only `synod bench send` takes --transport rest"))
            }
        }
    }
}

impl TransportArg {
    /// Returns the value as it is written on the command line.
    pub fn name(self) -> &'static str {
        match self {
            TransportArg::Quic => "quic",
            TransportArg::Ws => "ws",
            TransportArg::WebTransport => "web-transport",
            TransportArg::Rest => "rest",
        }
    }
}

/// Parses a duration such as `500ms`, `30s`, `5m` or `1h`. A bare number means seconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let number: f64 = digits
        .parse()
        .map_err(|_| format!("invalid duration `{text}`: use a value such as `30s`"))?;
    // Use `humantime` for the unit only. The number was parsed above, because `humantime` rejects
    // numbers such as `.5` and `1e3`.
    let unit = if digits == text { "s" } else { &text[digits.len()..] };
    let unit = humantime::parse_duration(&format!("1{unit}")).map_err(|error| error.to_string())?;
    let seconds = number * unit.as_secs_f64();
    if !(0.0..=31_536_000.0).contains(&seconds) {
        return Err("the duration must be between 0 and one year".into());
    }
    Ok(Duration::from_secs_f64(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_with_their_unit() {
        assert_eq!(parse_duration("30s"), Ok(Duration::from_secs(30)));
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("1.5m"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_duration("8"), Ok(Duration::from_secs(8)));
        assert_eq!(parse_duration(".5d"), Ok(Duration::from_secs(43_200)));
        for invalid in ["", "s", "10 parsecs", "-1s", "1x", "366d", "1e300h", "nan", "inf"] {
            assert!(parse_duration(invalid).is_err(), "{invalid}");
        }
    }
}
