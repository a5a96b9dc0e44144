//! Prepares the jars for Maven repositories. They are signed as they are, so that users get the files that were tested.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use roxmltree::{Document, Node};
use xshell::cmd;

use crate::checkout::Checkout;
use crate::languages::kotlin;

/// The elements that Central requires of a POM, and that both jars take from kotlin/pom.xml.
const SHARED: [&str; 6] = ["groupId", "version", "url", "licenses", "developers", "scm"];

/// Returns the group and the POM of `d-engine-server`.
pub fn server_pom(client_pom: &str) -> Result<(String, String)> {
    let client = Document::parse(client_pom)?;
    let group = element(&client, "groupId").and_then(|node| node.text()).context("kotlin/pom.xml has no groupId")?;
    let shared = SHARED.iter().filter_map(|name| element(&client, name)).map(|node| &client_pom[node.range()]);
    let shared = shared.collect::<Vec<_>>().join("\n  ");
    let pom = format!(
        r#"<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <artifactId>d-engine-server</artifactId>
  <name>d-engine-server</name>
  <description>The d-engine server binary, for tests in Kotlin and Java</description>
  {shared}
</project>
"#
    );
    Ok((group.to_owned(), pom))
}

/// Writes the archive that Central accepts: the client's jar with its POM, sources, documentation, signatures and checksums.
/// The server's jar stays out, because its four binaries exceed what Central lets a project publish in a month for free.
pub fn bundle(x: &Checkout, packages: &Path, to: &Path) -> Result<()> {
    let (version, directory) = (x.version()?, tempfile::tempdir()?);
    let (work, repository) = (x.at(directory.path()), directory.path().join("repository"));
    let file = |suffix: &str| format!("{}/d-engine-{version}{suffix}.jar", packages.display());
    let jar = file("");
    ensure!(Path::new(&jar).exists(), "{jar} is missing: `make packages` builds it");
    cmd!(work, "jar --extract --file {jar} META-INF/maven").run()?;
    let pom = work.find("META-INF/maven", "*/d-engine/pom.xml")?;
    check_pom(&work.read_file(&pom)?).with_context(|| format!("Maven Central would reject {jar}"))?;
    let options = [
        "gpg:sign-and-deploy-file".to_owned(),
        format!("-Dfile={jar}"),
        format!("-DpomFile={}", pom.display()),
        format!("-Dsources={}", file("-sources")),
        format!("-Djavadoc={}", file("-javadoc")),
        format!("-Dgpg.ascDirectory={}", work.path("signatures").display()),
        format!("-Durl=file://{}", repository.display()),
    ];
    kotlin::maven(x, &options.each_ref().map(String::as_str))?;
    // Central maintains the list of versions itself.
    cmd!(x, "find {repository} -name maven-metadata.* -delete").run()?;
    Ok(cmd!(x, "jar --create --no-manifest --file {to} -C {repository} .").run()?)
}

fn check_pom(pom: &str) -> Result<()> {
    let pom = Document::parse(pom)?;
    let missing = SHARED.into_iter().filter(|name| element(&pom, name).is_none()).collect::<Vec<_>>().join(", ");
    ensure!(missing.is_empty(), "its POM lacks {missing}: complete kotlin/pom.xml, and build the packages again");
    Ok(())
}

fn element<'a>(pom: &'a Document, name: &str) -> Option<Node<'a, 'a>> {
    pom.root_element().children().find(|node| node.has_tag_name(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITHOUT_OWNER: &str = "<groupId>g</groupId><version>1</version><licenses><url>l</url></licenses>";

    #[test]
    fn incomplete_pom_is_rejected_with_the_missing_elements() {
        let error = check_pom(&format!("<project>{WITHOUT_OWNER}</project>")).unwrap_err();
        assert!(error.to_string().contains("lacks url, developers, scm:"), "{error}");
    }

    #[test]
    fn server_pom_has_the_clients_metadata_but_not_its_dependencies() {
        let client = format!("<project>{WITHOUT_OWNER}<url>u</url><developers/><scm/><dependencies/></project>");
        let (group, pom) = server_pom(&client).unwrap();
        assert_eq!(group, "g");
        check_pom(&pom).unwrap();
        assert!(!pom.contains("dependencies"), "{pom}");
    }
}
