//! Redacts secrets from messages and listings.

/// Replaces possible secrets in the URLs of a text with `***`: passwords, user names without a password, which may be
/// tokens, and query values. It redacts too much rather than too little.
#[must_use]
pub fn hidden(text: &str) -> String {
    // An address ends with its quotes, not with a space: a password may have one.
    text.split_inclusive(['"', '`', '\n']).map(|part| without_query(&without_password(part))).collect()
}

fn without_password(part: &str) -> String {
    let Some((user, host)) = part.rsplit_once('@') else { return part.to_owned() };
    let (before, name) = match user.split_once("://") {
        Some((scheme, name)) => (format!("{scheme}://"), name),
        None => {
            let word = user.rsplit(char::is_whitespace).next().unwrap_or_default();
            (user[..user.len() - word.len()].to_owned(), word)
        }
    };
    match name.split_once(':') {
        Some((name, _)) => format!("{}{name}:***@{host}", without_password(&before)),
        None if before.ends_with("://") => format!("{before}***@{host}"),
        None => format!("{}{name}@{host}", without_password(&before)),
    }
}

fn without_query(part: &str) -> String {
    let mut pieces = part.split('?');
    let mut shown = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let end = piece.find(|c: char| c.is_whitespace() || matches!(c, '"' | '`')).unwrap_or(piece.len());
        let (query, rest) = piece.split_at(end);
        let values = query.split('&').map(|value| match value.split_once('=') {
            Some((name, _)) => format!("{name}=***"),
            None if !value.is_empty() && part.contains("://") => "***".to_owned(),
            None => value.to_owned(),
        });
        shown = format!("{shown}?{}{rest}", values.collect::<Vec<_>>().join("&"));
    }
    shown
}

/// A user name for messages and logs, with `***` after its first colon: it may be a `name:password`.
#[must_use]
pub fn user_name(given: &str) -> String {
    given.split_once(':').map_or_else(|| given.to_owned(), |(name, _)| format!("{name}:***"))
}

/// Whether this is the content of a PEM file, given instead of its name.
#[must_use]
pub fn is_pem(text: &str) -> bool {
    text.contains("-----BEGIN ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_in_addresses_are_hidden() {
        for (text, shown) in [
            ("http://ops:hunter2@host:80/a", "http://ops:***@host:80/a"),
            ("a = \"db://u:p@ss/w@h\" # db://v:q@i", "a = \"db://u:***@h\" # db://v:***@i"),
            ("http://ops:hun ter2@host", "http://ops:***@host"),
            ("`1=ops:hunter2@host:80` is none", "`1=ops:***@host:80` is none"),
            ("cannot reach ops:hunter2@host:80", "cannot reach ops:***@host:80"),
            ("a = ops:hunter1@a:1, ops:hunter2@b:1 ops@c", "a = ops:***@a:1, ops:***@b:1 ops@c"),
            ("https://hunter2@host", "https://***@host"),
            ("\"http://host:80/a?user=ops&token=hunter2\" # b", "\"http://host:80/a?user=***&token=***\" # b"),
            ("host:80?token=hunter2 is none", "host:80?token=*** is none"),
            ("http://host?hunter2", "http://host?***"),
        ] {
            assert_eq!(hidden(text), shown);
        }
        for text in ["http://host:80/a", "ops@host:80", "What? That", "/data/a?b", ""] {
            assert_eq!(hidden(text), text);
        }
    }
}
