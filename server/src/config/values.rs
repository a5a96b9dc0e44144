//! How the values of the configuration are written, by their types, and how they are shown.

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

/// How the values of a type are written.
pub(super) trait Value: Sized {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error>;

    /// The value in TOML, passwords hidden; `None`: there is none.
    fn shown(&self) -> Option<String>;
}

/// A value that is read as its type says.
pub(super) struct Written<T>(pub(super) T);

impl<'de, T: Value> Deserialize<'de> for Written<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::read(deserializer).map(Self)
    }
}

macro_rules! values {
    ($read:ident: $($type:ty),+) => {$(
        impl Value for $type {
            fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $read(deserializer)
            }

            fn shown(&self) -> Option<String> {
                toml(self)
            }
        }
    )+};
}

values! { plain: bool, f64, u32, u64, usize }
values! { trimmed: String }
values! { path: PathBuf }
values! { keyword: ClientIdentity }
values! { keyword: AuditScope, ClientAuth, FlushPolicy, InitialClusterState, LogEngine, PersistenceStrategy, ReadPolicy }

impl<T: Value> Value for Option<T> {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::read(deserializer).map(Some)
    }

    fn shown(&self) -> Option<String> {
        self.as_ref().and_then(T::shown)
    }
}

/// Milliseconds.
impl Value for Duration {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        u64::deserialize(deserializer).map(Self::from_millis)
    }

    fn shown(&self) -> Option<String> {
        toml(&milliseconds(*self))
    }
}

/// A list, or its items separated by commas.
impl Value for Vec<String> {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match toml::Value::deserialize(deserializer)? {
            toml::Value::String(items) => Ok(text::list(&items).map(str::to_owned).collect()),
            list => Vec::<Written<String>>::deserialize(list)
                .map(|items| items.into_iter().map(|Written(item)| item).collect())
                .map_err(D::Error::custom),
        }
    }

    fn shown(&self) -> Option<String> {
        Some(format!("[{}]", self.iter().map(toml).collect::<Option<Self>>()?.join(", ")))
    }
}

impl Value for Vec<InitialMember> {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        member_list(deserializer)
    }

    /// One a line.
    fn shown(&self) -> Option<String> {
        let mut list = "[\n".to_owned();
        for member in self {
            let address = toml(&member.address)?;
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

/// A value as a file has it; `None` for one that is not set.
fn toml(value: &impl Serialize) -> Option<String> {
    Some(match toml::Value::try_from(value).ok()? {
        toml::Value::String(text) => quoted(&secret::hidden(&text)),
        value => value.to_string(),
    })
}

/// Text in TOML, with escapes for invisible characters.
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

fn plain<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::deserialize(deserializer)
}

/// Without the white space around it, invisible characters included.
fn trimmed<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    String::deserialize(deserializer).map(|text| text::trim(&text).to_owned())
}

fn path<'de, D: Deserializer<'de>>(deserializer: D) -> Result<PathBuf, D::Error> {
    path::parse(&String::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// One of the words that `T` knows, in any letter case and with or without white space around it.
fn keyword<'de, T: DeserializeOwned, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::deserialize(Keyword(toml::Value::deserialize(deserializer)?)).map_err(D::Error::custom)
}

/// A value whose word, or whose table's only key, is matched to the known words as [`keyword`] says.
struct Keyword(toml::Value);

impl<'de> Deserializer<'de> for Keyword {
    type Error = toml::de::Error;

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        words: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        let meant = |written: String| match words.iter().find(|word| word.eq_ignore_ascii_case(text::trim(&written))) {
            Some(word) => (*word).to_owned(),
            None => written,
        };
        let value = match self.0 {
            toml::Value::String(written) => toml::Value::String(meant(written)),
            toml::Value::Table(table) => {
                toml::Value::Table(table.into_iter().map(|(key, value)| (meant(key), value)).collect())
            }
            other => return Err(Error::unknown_variant(&other.to_string(), words)),
        };
        value.deserialize_enum(name, words, visitor)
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
    struct Members;
    impl<'de> Visitor<'de> for Members {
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
            // An empty list is a mistake: a cluster of this node alone needs no list.
            if members.is_empty() { Err(E::invalid_value(Unexpected::Str(text), &self)) } else { Ok(members) }
        }
    }
    deserializer.deserialize_any(Members)
}

/// Something written as a word or as a number.
struct WordOrNumber<T> {
    expected: &'static str,
    read: fn(&str) -> Option<T>,
    value: PhantomData<T>,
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
            value: PhantomData,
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
            value: PhantomData,
        })
    }
}
