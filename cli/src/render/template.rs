//! The template language: Jinja, with functions that read a snapshot.
//!
//! Keys and values are data. They are never evaluated, and add no line to the output unless the template says so.

use std::error::Error as _;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use d_engine_cli_common::arguments;
use d_engine_cli_common::encoding::Encoding;
use d_engine_common::text;
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, Rest, Serde, ValueKind, ValueOrKwargs, from_args};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, HtmlEscape, Output, State, UndefinedBehavior, Value};

use super::comparisons;
use crate::failure::Failure;
use crate::follow::Snapshot;
use crate::output;

/// Bounds the time and the memory of one rendering, in which values may decide the length of a loop. One unit pays for
/// an instruction, or for 64 bytes.
const FUEL: u64 = 10_000_000;
/// As in `serde_json`.
const NESTING_MAX: usize = 128;

pub(super) struct Template {
    path: PathBuf,
    prefixes: Arc<[Bytes]>,
    environment: Environment<'static>,
}

#[derive(Debug, thiserror::Error)]
#[error("key {0}")]
struct MissingKey(String);

/// Text that was not printed because of a character in it. It may be a secret.
#[derive(Debug, thiserror::Error)]
#[error("unsafe text")]
struct UnsafeText(String);

impl Template {
    /// Reads and compiles a template that may read the keys below `prefixes`.
    pub(super) fn load(path: &Path, prefixes: &[Bytes]) -> Result<Self, Failure> {
        let name = text::path(path);
        let unreadable = |cause: String| Failure::Usage(format!("cannot read the template {name}: {cause}"));
        let bytes = std::fs::read(path).map_err(|error| unreadable(error.to_string()))?;
        let source = text::decode(&bytes).map_err(|error| unreadable(error.to_string()))?;
        let environment = compile(&name, &source).map_err(|error| failure(&name, &error, None))?;
        Ok(Self { path: path.to_owned(), prefixes: prefixes.into(), environment })
    }

    /// Reads the file again. After a failure, the template is as before.
    pub(super) fn reload(&mut self) -> Result<(), Failure> {
        *self = Self::load(&self.path, &self.prefixes)?;
        Ok(())
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn render(&self, snapshot: &Arc<Snapshot>) -> Result<String, Failure> {
        let for_key = Keys { prefixes: Arc::clone(&self.prefixes), snapshot: Arc::clone(snapshot) };
        let for_keys = for_key.clone();
        let key = move |name: &str, rest: Rest<ValueOrKwargs>| -> Result<Value, Error> {
            for_key.value(name, default_argument(&rest.into_values())?)
        };
        let keys = move |prefix: &str| -> Result<Value, Error> { for_keys.below(prefix) };
        let context = Value::from_pairs([("key", Value::from_function(key)), ("keys", Value::from_function(keys))]);
        let name = text::path(&self.path);
        let rendered = self.environment.get_template(&name).and_then(|template| template.render(context));
        rendered.map_err(|error| failure(&name, &error, Some(snapshot)))
    }
}

/// An `Option` as a parameter would take the default `none` for no default.
fn default_argument(arguments: &[Value]) -> Result<Option<Value>, Error> {
    let (positional, named): (&[Value], Kwargs) = from_args(arguments)?;
    let default = match positional {
        [] => named.has("default").then(|| named.get::<Value>("default")).transpose()?,
        [default] => Some(default.clone()),
        _ => return Err(ErrorKind::TooManyArguments.into()),
    };
    named.assert_all_used().map(|()| default)
}

fn compile(name: &str, source: &str) -> Result<Environment<'static>, Error> {
    let mut environment = Environment::new();
    // Not `trim_blocks`: it joins a line that ends with `{% endif %}` to the next one.
    environment.set_syntax(SyntaxConfig::builder().keep_trailing_newline(true).build()?);
    environment.set_unknown_method_callback(minijinja_contrib::pycompat::unknown_method_callback);
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    // Errors then name the expression that is undefined.
    environment.set_debug(true);
    environment.set_fuel(Some(FUEL));
    // With any mode but `None`, the output of a macro or a block counts as safe, and may have several lines.
    environment.set_auto_escape_callback(|_| AutoEscape::Custom("single line".into()));
    environment.set_formatter(print);
    environment.add_filter("safe", safe);
    environment.add_filter("escape", escape);
    environment.add_filter("e", escape);
    environment.add_filter("quote", quote);
    environment.add_filter("bool", boolean);
    environment.add_filter("fromjson", from_json);
    environment.add_filter("tojson", to_json);
    environment.add_test("address", is_address);
    comparisons::add_template(&mut environment, name, source)?;
    Ok(environment)
}

fn failure(name: &str, error: &Error, snapshot: Option<&Snapshot>) -> Failure {
    let location = error.line().map_or_else(|| name.to_owned(), |line| format!("{name}:{line}"));
    if let Some(missing) = error.source().and_then(|source| source.downcast_ref::<MissingKey>()) {
        return Failure::NotFound(format!("cannot render {location}: {missing}"));
    }
    let cause = match (error.kind(), error.detail()) {
        (ErrorKind::OutOfFuel, _) => format!("the template takes more than {FUEL} steps"),
        (ErrorKind::InvalidOperation, Some(detail)) => detail.to_owned(),
        (kind, Some(detail)) => format!("{kind}: {detail}"),
        (kind, None) => kind.to_string(),
    };
    let unsafe_text = error.source().and_then(|source| source.downcast_ref::<UnsafeText>());
    let origin = unsafe_text.zip(snapshot).and_then(|(UnsafeText(text), snapshot)| {
        let (key, _) = snapshot.values.iter().find(|(_, value)| value[..] == *text.as_bytes())?;
        Some(format!("key {}: ", Encoding::default().encode(key)))
    });
    Failure::Usage(format!("cannot render {location}: {}{cause}", origin.unwrap_or_default()))
}

/// The message must not contain a value, which may be a secret.
fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidOperation, message.into())
}

#[derive(Clone)]
struct Keys {
    prefixes: Arc<[Bytes]>,
    snapshot: Arc<Snapshot>,
}

impl Keys {
    fn value(&self, key: &str, default: Option<Value>) -> Result<Value, Error> {
        self.check_was_read(key)?;
        match self.snapshot.values.get(key.as_bytes()).map(|value| str::from_utf8(value)) {
            Some(Ok(value)) => Ok(value.into()),
            Some(Err(_)) => Err(invalid(format!("the value of key {key} is not valid UTF-8"))),
            None => default.ok_or_else(|| invalid("a key is missing").with_source(MissingKey(key.to_owned()))),
        }
    }

    /// A name or value that is not UTF-8 fails only where it is printed, so that a template can skip it.
    fn below(&self, prefix: &str) -> Result<Value, Error> {
        self.check_was_read(prefix)?;
        let convert =
            |bytes: &[u8]| str::from_utf8(bytes).map_or_else(|_| Value::from_bytes(bytes.into()), Value::from);
        let from_prefix = self.snapshot.values.range::<[u8], _>((Bound::Included(prefix.as_bytes()), Bound::Unbounded));
        let pairs =
            from_prefix.map_while(|(key, value)| Some((convert(key.strip_prefix(prefix.as_bytes())?), convert(value))));
        Ok(Value::from_pairs(pairs))
    }

    /// Keys that were not read must not look as if they did not exist.
    fn check_was_read(&self, key: &str) -> Result<(), Error> {
        match self.prefixes.iter().any(|prefix| key.as_bytes().starts_with(prefix)) {
            true => Ok(()),
            false => Err(invalid(format!("{key:?} is not below any --prefix: write the whole key, or add its prefix"))),
        }
    }
}

/// Rejects what the library would silently print as something else, also inside a list or a map.
fn check_printable(value: &Value, depth: usize) -> Result<(), Error> {
    match value.kind() {
        _ if depth > NESTING_MAX => Err(invalid("a value is nested too deeply")),
        ValueKind::Undefined => Err(ErrorKind::UndefinedError.into()),
        ValueKind::Bytes => Err(invalid("a key or a value is not valid UTF-8")),
        ValueKind::Seq => value.try_iter()?.try_for_each(|item| check_printable(&item, depth + 1)),
        ValueKind::Map => value.try_iter()?.try_for_each(|name| {
            check_printable(&name, depth + 1)?;
            check_printable(&value.get_item(&name)?, depth + 1)
        }),
        _ => Ok(()),
    }
}

fn text_of(value: &Value) -> Result<String, Error> {
    check_printable(value, 0)?;
    // The library prints `True` and `None`, as Python does. Hardly any configuration format reads those.
    match value.kind() {
        ValueKind::Bool => Ok(value.is_true().to_string()),
        ValueKind::None => Err(invalid("a value is none: test it with `is none`, or write `| tojson`")),
        _ => Ok(value.to_string()),
    }
}

fn print(out: &mut Output<'_>, _: &mut State<'_, '_>, value: &Value) -> Result<(), Error> {
    // Only an inline `if` without `else` gets here with an undefined value.
    let text = if value.is_undefined() { String::new() } else { text_of(value)? };
    // U+FFFD is what concatenation makes of invalid UTF-8.
    let is_unsafe = |c: char| (c.is_control() && c != '\t') || matches!(c, '\u{2028}' | '\u{2029}' | '\u{fffd}');
    match text.chars().find(|c| !value.is_safe() && is_unsafe(*c)) {
        None => Ok(out.write_str(&text)?),
        Some(character) => Err(invalid(format!(
            "a value contains {character:?}, which could change the structure of the file. Write `| tojson` for a \
             quoted string, or `| safe` if you trust every writer of the key"
        ))
        .with_source(UnsafeText(text))),
    }
}

fn safe(value: &Value) -> Result<Value, Error> {
    text_of(value).map(Value::from_safe_string)
}

/// The library's filter would only call [`print`].
fn escape(value: &Value) -> Result<String, Error> {
    Ok(HtmlEscape(&text_of(value)?).to_string())
}

/// One word for a POSIX shell.
fn quote(value: &Value) -> Result<String, Error> {
    Ok(output::quoted(&text_of(value)?))
}

/// The library's filter takes the text `false` for true.
fn boolean(value: &Value) -> Result<bool, Error> {
    match text_of(value)?.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(invalid("a value is not a boolean: expected true, false, yes, no, on, off, 1 or 0")),
    }
}

fn from_json(value: &Value) -> Result<Value, Error> {
    match serde_json::from_str::<serde_json::Value>(&text_of(value)?) {
        Ok(parsed) => Ok(Serde(parsed).into()),
        Err(error) => Err(invalid(format!("a value is not valid JSON: {error}"))),
    }
}

fn to_json(value: &Value, indent: Option<Value>, named: Kwargs) -> Result<Value, Error> {
    check_printable(value, 0)?;
    minijinja::filters::tojson(value, indent, named)
}

/// Whether the value is `HOST:PORT` and nothing else, so that it is one word in any configuration file.
fn is_address(value: &Value) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._:[]".contains(c);
    let text = value.as_str().filter(|_| value.kind() == ValueKind::String);
    text.is_some_and(|text| text.chars().all(is_plain) && arguments::address(text).is_ok())
}

#[cfg(test)]
mod tests {
    use d_engine_client::Revision;

    use super::*;

    /// The result, or the exit code and the message.
    fn render(source: &str) -> Result<String, (u8, String)> {
        let values: [(&str, &[u8]); 9] = [
            ("a/text", b"it's <{{ 1 + 1 }}>"),
            ("a/lines", b"secret\nmore"),
            ("a/json", br#"{"port": 80}"#),
            ("a/binary/x", b"\xff"),
            ("b/1", b"10.0.0.1:80"),
            ("b/2", b"10.0.0.2:80 backup"),
            ("b/3", b"10.0.0.3:80\n"),
            ("b/4", b"\xff"),
            ("b/5", b"10.0.0.5:+80"),
        ];
        let values = values.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        // The extension must not turn on escaping for HTML.
        let file = tempfile::Builder::new().suffix(".html").tempfile().unwrap();
        std::fs::write(&file, source).unwrap();
        Template::load(file.path(), &["a/".into(), "b/".into()])
            .and_then(|template| template.render(&Arc::new(Snapshot { revision: Revision(1), values })))
            .map_err(|failure| (failure.exit_code(), failure.to_string()))
    }

    #[test]
    fn values_are_printed_as_data() {
        for (source, expected) in [
            ("\u{feff}{{ key('a/text') }}\r\n", "it's <{{ 1 + 1 }}>\r\n"),
            ("{{ key('a/none', 1) }} {{ key('a/none', default='') }}{{ 2 if false }}.", "1 ."),
            ("{{ key('a/lines') | safe }}", "secret\nmore"),
            ("{{ key('a/lines') | tojson }}", r#""secret\nmore""#),
            ("{{ key('a/text') | quote }}", r"'it'\''s <{{ 1 + 1 }}>'"),
            ("{{ key('a/text') | e }}", "it&#x27;s &lt;{{ 1 + 1 }}&gt;"),
            ("{{ (key('a/json') | fromjson).port + 1 }}", "81"),
            ("{{ keys('a/empty/') | length }}", "0"),
            ("{% macro two(x) %}{{ x }}\n{{ x }}{% endmacro %}{{ two(1) }}", "1\n1"),
            (
                "  {%- for n, v in keys('b/').items() if v is address %}\n{{ n }} {{ v }}\n{%- endfor %}\n",
                "\n1 10.0.0.1:80\n",
            ),
            ("a{% if true %} b{% endif %}\nc", "a b\nc"),
            ("{{ key('b/1').split(':')[1] }} {{ keys('b/').get('9', 'x') }}", "80 x"),
            ("{{ key('a/none', none) is none }} {{ key('a/none', default=none) is none }}", "true true"),
            ("{% set port = key('b/1')[9:] | int %}{{ 9 < port < 9000 }} {{ port == 80 }}", "true true"),
            ("é{{ [1>2, 2>=-(1), 1 if 0<[1][0] else 2, {'if': 1}.if<2] | tojson -}} <", "é[false, true, 1, true]<"),
            ("{{ '80' == 80 | string }} {{ none == 1 }} {{ 'a' is lt('b') }} {{ 'a > 1' }}", "true false true a > 1"),
            ("{{ [1, 5] | select('>', 2) | first }}{% raw %} {{ a > 1 }}{% endraw %}", "5 {{ a > 1 }}"),
            ("{{ 'False' | bool }} {{ 'on' | bool }} {{ key('a/none', false) | bool }}", "false true false"),
        ] {
            assert_eq!(render(source).as_deref(), Ok(expected), "{source}");
        }
    }

    #[test]
    fn mistakes_fail_with_their_line_and_without_the_value() {
        for (source, code, words) in [
            ("\n{{ key('a/none') }}", 1, ":2: key a/none does not exist"),
            ("{% macro m() %}{{ key('a/none') }}{% endmacro %}{{ m() }}", 1, "key a/none does not exist"),
            ("{{ key('c/x', 1) }}", 2, "not below any --prefix"),
            ("{{ keys('') }}", 2, "not below any --prefix"),
            ("{{ key('a/none', defualt=1) }}", 2, "defualt"),
            ("{{ keys('a/').none }}", 2, "undefined"),
            ("{% if typo %}{% endif %}", 2, "`typo` is undefined"),
            ("{{ {'x': [keys('a/').typo]} | tojson }}", 2, "undefined"),
            ("{{ typo | safe }}", 2, "undefined"),
            ("{{ key('a/lines') }}", 2, r"key a/lines: a value contains '\n'"),
            ("{{ 'x {}'.format(key('a/lines')) }}", 2, r"contains '\n'"),
            ("{{ ('\n' | safe).join([key('a/lines')]) }}", 2, r"contains '\n'"),
            ("{{ key('a/lines') | bool }}", 2, "not a boolean"),
            ("{{ key('a/none', none) }}", 2, "a value is none"),
            ("{{ key('a/none', 1, 2) }}", 2, "too many arguments"),
            ("{{ 'x' ~ key('a/lines') | upper }}", 2, r"contains '\n'"),
            ("{% macro m(x) %}{{ x }}{% endmacro %}{{ m(key('a/lines')) }}", 2, r"contains '\n'"),
            ("{{ [key('a/lines')] | join('\n' | safe) }}", 2, r"contains '\n'"),
            ("{{ key('a/lines') | fromjson }}", 2, "not valid JSON"),
            ("{{ key('a/binary/x') }}", 2, "not valid UTF-8"),
            ("{{ keys('a/binary/').x | safe }}", 2, "not valid UTF-8"),
            ("{{ 'x' * 1000000000 }}", 2, "cannot render"),
            ("\n{% if key('a/lines') > 9000 %}{% endif %}", 2, ":2: text is compared as a number"),
            ("{% if 9000 <= key('a/lines') and true %}{% endif %}", 2, "`| int`"),
            ("{% for n, v in keys('a/').items() if n < v %}{% endfor %}", 2, "`| int`"),
            ("{% set port = key('a/lines') %}{{ port == 80 }}", 2, "`| int`"),
            ("{{ key('a/lines') != -1.5 or true }}", 2, "`| int`"),
            ("{{ keys('a/').values() | select('gt', 1) | list }}", 2, "`| int`"),
            ("{{ typo > 1 }}", 2, "undefined"),
            ("{{ 1 > }}", 2, "unexpected end of variable block"),
            ("{% if %}", 2, ":1: syntax error"),
        ] {
            let (found, message) = render(source).expect_err(source);
            assert!(found == code && message.contains(words), "{source}: {found} {message}");
            assert!(!message.to_lowercase().contains("secret"), "{message}");
        }
    }
}
