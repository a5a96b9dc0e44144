//! Parses and formats configuration values according to their types.

use std::fmt;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::time::Duration;

use d_engine_common::{secret, text};
use serde::de::value::SeqAccessDeserializer;
use serde::de::{DeserializeOwned, Error, SeqAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, forward_to_deserialize_any};

use super::{
    AuditScope, ClientAuth, ClientIdentity, FlushPolicy, InitialClusterState, InitialMember, LogEngine, MemberRole,
    MemberStatus, PersistenceStrategy, ReadPolicy, milliseconds, path,
};

/// A type that a configuration key can have.
pub(super) trait ConfigValue: Sized {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error>;

    /// The value in TOML, with passwords redacted; `None` if it is unset.
    fn to_toml(&self) -> Option<String>;
}

/// Deserializes a `T` through [`ConfigValue::read`].
pub(super) struct Parsed<T>(pub(super) T);

impl<'de, T: ConfigValue> Deserialize<'de> for Parsed<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::read(deserializer).map(Self)
    }
}

/// Implements `ConfigValue` for the listed types. The name before the colon is the function below that reads them.
macro_rules! impl_config_value {
    ($read:ident: $($type:ty),+) => {$(
        impl ConfigValue for $type {
            fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $read(deserializer)
            }

            fn to_toml(&self) -> Option<String> {
                redacted_toml(self)
            }
        }
    )+};
}

impl_config_value! { read_plain: bool, f64, u32, u64, usize }
impl_config_value! { read_trimmed: String }
impl_config_value! { read_path: PathBuf }
impl_config_value! { read_keyword: ClientIdentity }
impl_config_value! {
    read_keyword: AuditScope, ClientAuth, FlushPolicy, InitialClusterState, LogEngine, PersistenceStrategy, ReadPolicy
}

impl<T: ConfigValue> ConfigValue for Option<T> {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::read(deserializer).map(Some)
    }

    fn to_toml(&self) -> Option<String> {
        self.as_ref().and_then(T::to_toml)
    }
}

/// A duration is written in milliseconds.
impl ConfigValue for Duration {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        u64::deserialize(deserializer).map(Self::from_millis)
    }

    fn to_toml(&self) -> Option<String> {
        redacted_toml(&milliseconds(*self))
    }
}

/// A TOML array, or a string of comma-separated items.
impl ConfigValue for Vec<String> {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match toml::Value::deserialize(deserializer)? {
            toml::Value::String(items) => Ok(text::list(&items).map(str::to_owned).collect()),
            list => Vec::<Parsed<String>>::deserialize(list)
                .map(|items| items.into_iter().map(|Parsed(item)| item).collect())
                .map_err(D::Error::custom),
        }
    }

    fn to_toml(&self) -> Option<String> {
        Some(format!("[{}]", self.iter().map(redacted_toml).collect::<Option<Self>>()?.join(", ")))
    }
}

impl ConfigValue for Vec<InitialMember> {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        member_list(deserializer)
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

fn read_plain<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::deserialize(deserializer)
}

/// Reads a string, and trims white space and invisible characters.
fn read_trimmed<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    String::deserialize(deserializer).map(|text| text::trim(&text).to_owned())
}

fn read_path<'de, D: Deserializer<'de>>(deserializer: D) -> Result<PathBuf, D::Error> {
    path::parse(&String::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// Reads a variant name of the enum `T`, ignoring letter case and surrounding white space.
fn read_keyword<'de, T: DeserializeOwned, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::deserialize(Keyword(toml::Value::deserialize(deserializer)?)).map_err(D::Error::custom)
}

/// A deserializer that matches a string, or a table's only key, to an enum's variants as [`read_keyword`] describes.
struct Keyword(toml::Value);

impl<'de> Deserializer<'de> for Keyword {
    type Error = toml::de::Error;

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        let canonical =
            |written: String| match variants.iter().find(|word| word.eq_ignore_ascii_case(text::trim(&written))) {
                Some(word) => (*word).to_owned(),
                None => written,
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

/// A list of tables, or on the command line and in the environment also `1=host:port,2=host:port`.
fn member_list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<InitialMember>, D::Error> {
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
    struct MemberListVisitor;
    impl<'de> Visitor<'de> for MemberListVisitor {
        type Value = Vec<InitialMember>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(
                "a list such as [{ id = 1, address = \"10.0.0.1:9081\" }] or \"1=10.0.0.1:9081,2=10.0.0.2:9081\"",
            )
        }

        fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<Self::Value, A::Error> {
            let members = Vec::<Member>::deserialize(SeqAccessDeserializer::new(seq))?;
            let member = |Member { id, address, role, status }| InitialMember {
                id,
                address: text::trim(&address).to_owned(),
                role,
                status,
            };
            Ok(members.into_iter().map(member).collect())
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
            let member = |item: &str| {
                let (id, address) = item.split_once('=')?;
                let id = text::trim(id).parse().ok()?;
                let (role, status) = (MemberRole::default(), MemberStatus::default());
                Some(InitialMember { id, address: text::trim(address).to_owned(), role, status })
            };
            let members: Vec<_> = text::list(text)
                .map(|item| member(item).ok_or_else(|| E::invalid_value(Unexpected::Str(item), &self)))
                .collect::<Result<_, _>>()?;
            // An empty list is an error: a single-node cluster needs no list.
            if members.is_empty() { Err(E::invalid_value(Unexpected::Str(text), &self)) } else { Ok(members) }
        }
    }
    deserializer.deserialize_any(MemberListVisitor)
}

/// A visitor for a value that is written as a name or as a number.
struct WordOrNumber<T> {
    expected: &'static str,
    read: fn(&str) -> Option<T>,
    value_type: PhantomData<T>,
}

impl<T> Visitor<'_> for WordOrNumber<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        (self.read)(&number.to_string()).ok_or_else(|| E::invalid_value(Unexpected::Signed(number), &self))
    }

    fn visit_str<E: Error>(self, word: &str) -> Result<T, E> {
        (self.read)(&text::trim(word).to_ascii_lowercase())
            .ok_or_else(|| E::invalid_value(Unexpected::Str(word), &self))
    }
}

impl<'de> Deserialize<'de> for MemberRole {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(WordOrNumber {
            expected: "a role: \"voter\" (also \"follower\", 1; \"candidate\", 2; \"leader\", 3) or \"learner\" (also 4)",
            read: |text| match text {
                "voter" | "follower" | "candidate" | "leader" | "1" | "2" | "3" => Some(Self::Voter),
                "learner" | "4" => Some(Self::Learner),
                _ => None,
            },
            value_type: PhantomData,
        })
    }
}

impl<'de> Deserialize<'de> for MemberStatus {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(WordOrNumber {
            expected: "a status: \"active\" (also 2, 3) or \"joining\" (also \"promotable\", 1)",
            read: |text| match text {
                "joining" | "promotable" | "1" => Some(Self::Joining),
                "active" | "2" | "3" => Some(Self::Active),
                _ => None,
            },
            value_type: PhantomData,
        })
    }
}
