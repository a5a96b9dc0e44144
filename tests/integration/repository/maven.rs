//! The Kotlin suite skips Maven's step that builds the native library, which every user's build runs.

use super::root;

#[test]
fn the_program_that_builds_the_native_library_exists() {
    let project = root().join("kotlin");
    let pom = std::fs::read_to_string(project.join("pom.xml")).unwrap();
    let (_, rest) = pom.split_once("<executable>${project.basedir}/").unwrap();
    let (program, _) = rest.split_once("</executable>").unwrap();
    assert!(project.join(program).is_file(), "kotlin/pom.xml runs {program}, which does not exist");
}
