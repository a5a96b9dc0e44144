//! `--passwords-file`: one `USER:PASSWORD` per line.
//!
//! A message names a line by its number, and a user only if etcd has it: any other text may be part of a password.

use std::collections::BTreeMap;
use std::path::Path;

use d_engine_common::text;

use crate::failure::Failure;
use crate::input::read_text;
use crate::password;

/// The lines of the file that are not blank, with their numbers. The default stands for no file.
#[derive(Default)]
pub(super) struct PasswordsFile {
    name: Option<String>,
    lines: Vec<(usize, String)>,
}

pub(super) struct Entry<'a> {
    pub(super) line: usize,
    pub(super) password: &'a str,
}

/// The file's passwords for the users that etcd has.
#[derive(Default)]
pub(super) struct Passwords<'a> {
    pub(super) of_user: BTreeMap<&'a str, Entry<'a>>,
    /// The numbers of the lines whose user etcd does not have.
    pub(super) unused: Vec<usize>,
}

impl PasswordsFile {
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let content = read_text(path)?;
        let lines = (1..).zip(content.lines()).filter(|(_, line)| !line.trim().is_empty());
        let lines = lines.map(|(number, line)| (number, line.to_owned())).collect();
        Ok(Self { name: Some(text::path(path)), lines })
    }

    pub(super) fn is_given(&self) -> bool {
        self.name.is_some()
    }

    pub(super) fn location(&self, line: usize) -> String {
        format!("line {line} of {}", self.name.as_deref().unwrap_or_default())
    }

    /// Assigns the lines to users. Names and passwords may both contain colons: the name ends at the first colon that
    /// makes it a user.
    pub(super) fn assign(&self, is_user: impl Fn(&str) -> bool) -> Result<Passwords<'_>, Failure> {
        let mut passwords = Passwords::default();
        for (number, line) in &self.lines {
            let invalid = |problem: &str| Failure::Usage(format!("{}: {problem}", self.location(*number)));
            if line.split_once(':').is_none_or(|(user, _)| user.trim().is_empty()) {
                return Err(invalid("expected USER:PASSWORD"));
            }
            let colons = line.match_indices(':').map(|(at, _)| at).take_while(|at| *at <= NAME_END_MAX);
            let mut readings = colons.flat_map(|at| [(&line[..at], at), (line[..at].trim(), at)]);
            let Some((user, colon)) = readings.find(|(user, _)| is_user(user)) else {
                passwords.unused.push(*number);
                continue;
            };
            let password = &line[colon + 1..];
            password::check(password).map_err(|problem| invalid(&format!("the password of user {user} {problem}")))?;
            if let Some(earlier) = passwords.of_user.insert(user, Entry { line: *number, password })
                && earlier.password != password
            {
                return Err(invalid(&format!("user {user} has a different password in line {}", earlier.line)));
            }
        }
        Ok(passwords)
    }
}

/// How far into a line a name is looked for, in bytes: well beyond the longest name, with indentation.
const NAME_END_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn file(content: &str) -> PasswordsFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        PasswordsFile::read(file.path()).unwrap()
    }

    fn is_user(name: &str) -> bool {
        ["root", "app", "team:ci"].contains(&name)
    }

    #[test]
    fn names_and_passwords_may_contain_colons() {
        let file = file("\u{feff}root:a:b\r\n \n  app :c\nteam:ci:d:e\ngone:f\n");
        let passwords = file.assign(is_user).unwrap();
        let read: Vec<_> = passwords.of_user.iter().map(|(user, entry)| (*user, entry.password)).collect();
        assert_eq!(read, [("app", "c"), ("root", "a:b"), ("team:ci", "d:e")]);
        assert_eq!(passwords.unused, [5]);
    }

    #[test]
    fn an_invalid_line_is_named_but_not_shown() {
        for line in ["secret", ":secret", "app:", "root:secret", &format!("app:{}", "secret".repeat(13))] {
            let problem = file(&format!("root:a\n{line}\n")).assign(is_user).err().unwrap().to_string();
            assert!(problem.starts_with("line 2 of ") && !problem.contains("secret"), "{problem}");
        }
    }
}
