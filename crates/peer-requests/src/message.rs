//! Declares and encodes requests and responses.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Kind;

/// A request that one node sends to another. [`requests!`](crate::requests) implements it.
pub trait PeerRequest: Body {
    /// The request's name, size limit and timeout.
    const KIND: Kind;
    type Response: Body;

    /// Encodes the request with its name.
    fn to_message(&self) -> Bytes {
        let kind = Self::KIND;
        let name = kind.name().as_bytes();
        if !kind.has_fields() {
            return name.into();
        }
        [name, &self.encode()[..], kind.suffix()].concat().into()
    }

    /// The inverse of [`PeerRequest::to_message`].
    ///
    /// # Errors
    /// Fails if the name or a field is invalid.
    fn from_message(message: &Bytes) -> Result<Self, String> {
        let kind = Self::KIND;
        let rest = message.strip_prefix(kind.name().as_bytes());
        match rest.and_then(|rest| rest.strip_suffix(kind.suffix())) {
            Some(fields) if kind.has_fields() => Self::decode(message.slice_ref(fields)),
            Some([]) => Self::decode(Bytes::from_static(b"null")),
            _ => Err(format!("expected a request of the kind {kind:?}")),
        }
    }
}

/// A response, or the fields of a request. Types that serde supports are encoded as JSON.
pub trait Body: Sized + Send + 'static {
    fn encode(&self) -> Bytes;

    /// # Errors
    /// Says what is invalid.
    fn decode(bytes: Bytes) -> Result<Self, String>;
}

impl<T: Serialize + DeserializeOwned + Send + 'static> Body for T {
    fn encode(&self) -> Bytes {
        let json = serde_json::to_vec(self).expect("the keys of all maps are text or numbers");
        json.into()
    }

    fn decode(bytes: Bytes) -> Result<Self, String> {
        serde_json::from_slice(&bytes).map_err(|error| error.to_string())
    }
}

/// Bytes that are sent as they are.
#[derive(Debug)]
pub struct Raw(pub Bytes);

impl Body for Raw {
    fn encode(&self) -> Bytes {
        self.0.clone()
    }

    fn decode(bytes: Bytes) -> Result<Self, String> {
        Ok(Self(bytes))
    }
}

/// The description of a problem as plain text. An empty body means that there is none.
#[derive(Debug)]
pub struct Problem(pub Option<String>);

impl Body for Problem {
    fn encode(&self) -> Bytes {
        self.0.clone().unwrap_or_default().into()
    }

    fn decode(bytes: Bytes) -> Result<Self, String> {
        let text = String::from_utf8_lossy(&bytes);
        Ok(Self((!text.is_empty()).then(|| text.into_owned())))
    }
}

/// Declares public structs that are requests: `Name -> Response;`, `Name(Type) -> Response;` or
/// `Name { field: Type } -> Response;`. Each name must be a [`Kind`].
#[macro_export]
macro_rules! requests {
    ($($(#[$doc:meta])* $name:ident $(($($types:tt)*))? $({$($fields:tt)*})? -> $response:ty;)*) => {$(
        $crate::requests!(@declare [$(#[$doc])*] $name $(($($types)*))? $({$($fields)*})?);

        impl $crate::PeerRequest for $name {
            const KIND: $crate::Kind = $crate::Kind::$name;
            type Response = $response;
        }
    )*};
    (@declare [$(#[$doc:meta])*] $name:ident $(($($type:ty),*))?) => {
        $(#[$doc])*
        #[derive(Debug, ::serde::Serialize, ::serde::Deserialize)]
        pub struct $name $(($(pub $type),*))?;
    };
    (@declare [$(#[$doc:meta])*] $name:ident {$($(#[$attribute:meta])* $field:ident: $type:ty),* $(,)?}) => {
        $(#[$doc])*
        #[derive(Debug, ::serde::Serialize, ::serde::Deserialize)]
        pub struct $name { $($(#[$attribute])* pub $field: $type),* }
    };
}
