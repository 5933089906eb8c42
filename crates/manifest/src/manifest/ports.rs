//! The manifest's `port` and `ports`, which are numbers or a keyword.

use protocol::Function;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::Manifest;
use crate::Error;

/// The ports on which an image serves TLS, which a node does not speak to instances.
const TLS_PORTS: [u16; 2] = [443, 8443];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    Number(u16),
    /// The one that the image exposes.
    Image,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Ports {
    Listed(Vec<u16>),
    All,
}

impl Default for Ports {
    fn default() -> Self {
        Self::Listed(Vec::new())
    }
}

impl<'de> Deserialize<'de> for Port {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Value::deserialize(deserializer)? {
            Value::String(word) if word == "image" => Ok(Self::Image),
            Value::String(word) if word.parse::<u16>().is_err() => Err(D::Error::custom(format!(
                "the value is {word:?}, expected a number or \"image\""
            ))),
            other => u16::deserialize(other)
                .map(Self::Number)
                .map_err(D::Error::custom),
        }
    }
}

impl<'de> Deserialize<'de> for Ports {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Value::deserialize(deserializer)? {
            Value::String(word) if word == "all" => Ok(Self::All),
            Value::String(word) => Err(D::Error::custom(format!(
                "the value is {word:?}, expected an array of numbers or \"all\""
            ))),
            other => Vec::deserialize(other)
                .map(Self::Listed)
                .map_err(D::Error::custom),
        }
    }
}

impl Manifest {
    /// Whether the port is the one that the image exposes. The record has the default port until the caller replaces it.
    pub fn uses_image_port(&self) -> bool {
        self.file.port == Some(Port::Image)
    }

    /// Chooses among the TCP ports that the image exposes.
    ///
    /// # Errors
    /// When there is none, or more than one that does not serve TLS.
    pub fn choose_image_port(&self, exposed: &[u16]) -> Result<u16, Error> {
        let plain: Vec<_> = exposed
            .iter()
            .filter(|port| !TLS_PORTS.contains(port))
            .collect();
        let found = match (&plain[..], exposed) {
            ([port], _) => return Ok(**port),
            (_, []) => "no TCP port".to_owned(),
            (_, ports) => Vec::from_iter(ports.iter().map(u16::to_string)).join(", "),
        };
        Err(self.error(&format!("port is \"image\", but the image exposes {found}; set `port` to the number of the port that serves plain HTTP")))
    }

    /// The provider's fields about ports and private names. Unset ones are null.
    pub(super) fn port_fields(&self) -> [(&'static str, Value); 4] {
        let file = &self.file;
        let port = file.port.map(|port| match port {
            Port::Number(number) => number,
            Port::Image => Function::PORT_DEFAULT,
        });
        let ports = match &file.ports {
            Ports::All => ("allPorts", json!(true)),
            Ports::Listed(ports) => (
                "ports",
                json!(Some(ports).filter(|ports| !ports.is_empty())),
            ),
        };
        [
            ("port", json!(port)),
            ports,
            (
                "aliases",
                json!(Some(&file.aliases).filter(|names| !names.is_empty())),
            ),
            (
                "portVariable",
                json!(file.port_variable.filter(|is_on| !is_on)),
            ),
        ]
    }
}
