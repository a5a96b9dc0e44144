//! Parses and formats configuration values according to their types.

use std::path::PathBuf;
use std::time::Duration;

use d_engine_common::{secret, text};
use serde::de::{DeserializeOwned, Error as _, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, forward_to_deserialize_any};
use toml::Spanned;
use toml::de::{DeValue, Error, ValueDeserializer};

use super::{
    AuditScope, ClientAuth, ClientIdentity, FlushPolicy, InitialClusterState, InitialMember, LogEngine, MemberRole,
    MemberStatus, PersistenceStrategy, ReadPolicy, path,
};
use crate::clock::milliseconds;

/// A TOML value with its position in its source.
pub(super) type Value<'a> = Spanned<DeValue<'a>>;

/// A type that a configuration key can have.
pub(super) trait ConfigValue: Sized {
    fn read(value: &Value<'_>) -> Result<Self, Error>;

    /// The value in TOML, with passwords redacted; `None` if it is unset.
    fn to_toml(&self) -> Option<String>;
}

/// Implements `ConfigValue` for the listed types. The name before the colon is the function below that reads them.
macro_rules! impl_config_value {
    ($read:ident: $($type:ty),+) => {$(
        impl ConfigValue for $type {
            fn read(value: &Value<'_>) -> Result<Self, Error> {
                $read(value)
            }

            fn to_toml(&self) -> Option<String> {
                redacted_toml(self)
            }
        }
    )+};
}

impl_config_value! { read_plain: bool, f64 }
impl_config_value! { read_integer: u32, u64, usize }
impl_config_value! { read_trimmed: String }
impl_config_value! { read_path: PathBuf }
impl_config_value! { read_keyword: AuditScope, ClientAuth, ClientIdentity, InitialClusterState }
impl_config_value! { read_keyword: FlushPolicy, LogEngine, PersistenceStrategy, ReadPolicy }

impl<T: ConfigValue> ConfigValue for Option<T> {
    fn read(value: &Value<'_>) -> Result<Self, Error> {
        T::read(value).map(Some)
    }

    fn to_toml(&self) -> Option<String> {
        self.as_ref().and_then(T::to_toml)
    }
}

/// A duration is written in milliseconds.
impl ConfigValue for Duration {
    fn read(value: &Value<'_>) -> Result<Self, Error> {
        u64::read(value).map(Self::from_millis)
    }

    fn to_toml(&self) -> Option<String> {
        redacted_toml(&milliseconds(*self))
    }
}

/// A TOML array, or a string of comma-separated items.
impl ConfigValue for Vec<String> {
    fn read(value: &Value<'_>) -> Result<Self, Error> {
        match value.get_ref().as_str() {
            Some(items) => Ok(text::list(items).map(str::to_owned).collect()),
            None => Ok(read_plain::<Self>(value)?.iter().map(|item| item.trim().to_owned()).collect()),
        }
    }

    fn to_toml(&self) -> Option<String> {
        Some(format!("[{}]", self.iter().map(redacted_toml).collect::<Option<Self>>()?.join(", ")))
    }
}

/// An array of tables, or a string such as `1=host:port,2=host:port`.
impl ConfigValue for Vec<InitialMember> {
    fn read(value: &Value<'_>) -> Result<Self, Error> {
        const EXPECTED: &str =
            "a list such as [{ id = 1, address = \"10.0.0.1:9081\" }] or \"1=10.0.0.1:9081,2=10.0.0.2:9081\"";
        let invalid = |text: &str| Error::invalid_value(Unexpected::Str(text), &EXPECTED);
        let members: Vec<Member> = match value.get_ref() {
            DeValue::Array(_) => read_plain(value)?,
            DeValue::String(list) if text::list(list).next().is_none() => return Err(invalid(list)),
            DeValue::String(list) => text::list(list)
                .map(|item| Member::parse(item).ok_or_else(|| invalid(item)))
                .collect::<Result<_, _>>()?,
            other => return Err(Error::invalid_type(Unexpected::Other(other.type_str()), &EXPECTED)),
        };
        let trimmed = |Member { id, address, role, status }| InitialMember {
            id,
            address: address.trim().to_owned(),
            role,
            status,
        };
        Ok(members.into_iter().map(trimmed).collect())
    }

    /// Formats one member per line.
    fn to_toml(&self) -> Option<String> {
        let mut list = "[\n".to_owned();
        for member in self {
            let address = redacted_toml(&member.address)?;
            let (role, status) = (format!("{:?}", member.role), format!("{:?}", member.status));
            let (role, status) = (role.to_lowercase(), status.to_lowercase());
            list.push_str(&format!(
                "    {{ id = {}, address = {address}, role = \"{role}\", status = \"{status}\" }},\n",
                member.id
            ));
        }
        list.push(']');
        Some(list)
    }
}

/// Formats a value as TOML, and hides the secrets in a string's URLs; `None` if it is unset.
fn redacted_toml(value: &impl Serialize) -> Option<String> {
    Some(match toml::Value::try_from(value).ok()? {
        toml::Value::String(text) => quoted(&secret::hidden(&text)),
        value => value.to_string(),
    })
}

/// Formats a TOML string, with escapes for invisible characters.
fn quoted(text: &str) -> String {
    let mut quoted = "\"".to_owned();
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            _ if text::is_unseen(character) => quoted.push_str(&format!("\\U{:08X}", u32::from(character))),
            _ => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}

fn read_plain<T: DeserializeOwned>(value: &Value<'_>) -> Result<T, Error> {
    T::deserialize(ValueDeserializer::from(value.clone()))
}

fn read_integer<T: DeserializeOwned>(value: &Value<'_>) -> Result<T, Error> {
    let hint = if value.get_ref().is_str() { " (a plain number, without a unit)" } else { "" };
    read_plain(value).map_err(|error| Error::custom(format!("{}{hint}", error.message())))
}

fn read_trimmed(value: &Value<'_>) -> Result<String, Error> {
    Ok(read_plain::<String>(value)?.trim().to_owned())
}

fn read_path(value: &Value<'_>) -> Result<PathBuf, Error> {
    path::parse(&read_plain::<String>(value)?).map_err(Error::custom)
}

/// Reads a variant name of the enum `T`, ignoring letter case and surrounding white space.
fn read_keyword<T: DeserializeOwned>(value: &Value<'_>) -> Result<T, Error> {
    T::deserialize(Keyword(read_plain(value)?))
}

/// A deserializer that matches a string, or a table's only key, to an enum's variants as [`read_keyword`] describes.
struct Keyword(toml::Value);

impl<'de> Deserializer<'de> for Keyword {
    type Error = Error;

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        let canonical = |written: String| {
            let variant = variants.iter().find(|variant| variant.eq_ignore_ascii_case(written.trim()));
            variant.map_or(written, |variant| (*variant).to_owned())
        };
        let value = match self.0 {
            toml::Value::String(written) => toml::Value::String(canonical(written)),
            toml::Value::Table(table) => {
                toml::Value::Table(table.into_iter().map(|(key, value)| (canonical(key), value)).collect())
            }
            other => return Err(Error::unknown_variant(&other.to_string(), variants)),
        };
        value.deserialize_enum(name, variants, visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        self.0.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct newtype_struct
        seq tuple tuple_struct map struct identifier ignored_any
    }
}

/// An [`InitialMember`] as it is written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Member {
    id: u32,
    address: String,
    #[serde(default)]
    role: MemberRole,
    #[serde(default)]
    status: MemberStatus,
}

impl Member {
    /// Parses `ID=host:port`.
    fn parse(item: &str) -> Option<Self> {
        let (id, address) = item.split_once('=')?;
        let (role, status) = Default::default();
        Some(Self { id: id.trim().parse().ok()?, address: address.to_owned(), role, status })
    }
}

/// Reads a name or a number, as text in lower case.
fn read_word<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let value = toml::Value::deserialize(deserializer)?;
    Ok(value.as_str().map_or_else(|| value.to_string(), |word| word.trim().to_ascii_lowercase()))
}

impl<'de> Deserialize<'de> for MemberRole {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let expected = r#"a role: "voter" (also "follower", 1; "candidate", 2; "leader", 3) or "learner" (also 4)"#;
        match read_word(deserializer)?.as_str() {
            "voter" | "follower" | "candidate" | "leader" | "1" | "2" | "3" => Ok(Self::Voter),
            "learner" | "4" => Ok(Self::Learner),
            other => Err(D::Error::invalid_value(Unexpected::Other(other), &expected)),
        }
    }
}

impl<'de> Deserialize<'de> for MemberStatus {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let expected = r#"a status: "active" (also 2, 3) or "joining" (also "promotable", 1)"#;
        match read_word(deserializer)?.as_str() {
            "joining" | "promotable" | "1" => Ok(Self::Joining),
            "active" | "2" | "3" => Ok(Self::Active),
            other => Err(D::Error::invalid_value(Unexpected::Other(other), &expected)),
        }
    }
}
