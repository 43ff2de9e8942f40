//! Which tests a command runs, and which programs it must build for them.

use std::io;

use crate::workspace::Target;

/// The test programs of `cargo test-core`. Where modules are named, only their tests belong to the core.
const CORE: [(&str, &[&str]); 13] = [
    ("flowstone_protocol", &[]),
    ("protocol", &[]),
    ("flowstone_storage", &[]),
    ("storage", &[]),
    ("flowstone_replication", &[]),
    ("replication", &[]),
    ("flowstone_coordination", &[]),
    ("flowstone_broker", &[]),
    (
        "broker",
        &[
            "single",
            "kafka",
            "stores",
            "cluster::bootstrap",
            "cluster::groups",
            "cluster::operations",
            "cluster::upgrades",
        ],
    ),
    ("flowstone_client", &[]),
    ("client", &[]),
    ("flowstone_simulator", &[]),
    ("simulator", &["simulator", "scenarios"]),
];

/// The label of the process that runs all tests of the documentation.
pub(crate) const DOCUMENTATION: &str = "documentation";

/// The tests that a command asks for.
#[derive(Debug)]
pub(crate) enum Selection {
    All,
    /// The tests in [`CORE`].
    Core,
    /// All tests but those in [`CORE`].
    Rest,
    /// The tests of the packages in `folders`, and those whose label contains one of `names`.
    Named {
        folders: Vec<String>,
        names: Vec<String>,
    },
}

impl Selection {
    /// Takes each argument for the folder of a package if there is one, and otherwise for a name.
    pub(crate) fn named(arguments: &[String], targets: &[Target]) -> Self {
        let arguments = arguments.iter().map(|argument| argument.trim_end_matches('/').to_owned());
        let (folders, names) = arguments.partition(|argument| targets.iter().any(|it| it.folder == *argument));
        Self::Named { folders, names }
    }

    /// Returns whether `target` may have a test that is asked for.
    pub(crate) fn needs(&self, target: &Target) -> io::Result<bool> {
        Ok(match self {
            Self::All | Self::Rest => true,
            Self::Core => CORE.iter().any(|(program, _)| *program == target.name),
            Self::Named { folders, .. } if folders.contains(&target.folder) => true,
            Self::Named { names, .. } if names.is_empty() => false,
            Self::Named { names, .. } => {
                let words = target.words()?;
                names.iter().any(|name| name.split([' ', ':']).all(|part| words.contains(part)))
            }
        })
    }

    /// Returns whether the test with the path `test` in `target` is asked for.
    pub(crate) fn wants(&self, target: &Target, test: &str) -> bool {
        let is_in = |module: &&str| test.strip_prefix(module).is_some_and(|rest| rest.starts_with("::"));
        let is_core = || {
            CORE.iter().any(|(name, modules)| *name == target.name && (modules.is_empty() || modules.iter().any(is_in)))
        };
        match self {
            Self::All => true,
            Self::Core => is_core(),
            Self::Rest => !is_core(),
            Self::Named { folders, names } => {
                let label = format!("{} {test}", target.name);
                folders.contains(&target.folder) || names.iter().any(|name| label.contains(name))
            }
        }
    }

    /// Returns the variables for cargo. A whole tier is mostly built once, which takes the least time in one unit for each
    /// crate, and without files for building it again. Named tests are run after each edit, and keep those files.
    pub(crate) fn variables(&self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Named { .. } => &[],
            _ => &[("CARGO_INCREMENTAL", "0"), ("CARGO_PROFILE_DEV_CODEGEN_UNITS", "1")],
        }
    }

    /// Returns whether the tests of the documentation are asked for.
    pub(crate) fn wants_documentation(&self) -> bool {
        match self {
            Self::All | Self::Rest => true,
            Self::Core => false,
            Self::Named { names, .. } => names.iter().any(|name| name == DOCUMENTATION),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace;

    fn built_for(arguments: &[&str]) -> Vec<String> {
        let targets = workspace::targets().unwrap();
        let selection = Selection::named(&arguments.iter().map(|&it| it.into()).collect::<Vec<_>>(), &targets);
        targets.into_iter().filter(|target| selection.needs(target).unwrap()).map(|target| target.name).collect()
    }

    #[test]
    fn a_name_or_a_folder_builds_only_what_can_match() {
        assert_eq!(built_for(&["selection::tests::a_name_or_a_folder_builds"]), ["test-all"]);
        assert_eq!(built_for(&["replication/"]), ["flowstone_replication", "replication"]);
        assert_eq!(built_for(&["no_test_is_called_this"]), [""; 0]);
    }

    #[test]
    fn the_core_names_programs_and_modules_that_exist_and_the_rest_has_all_others() {
        let targets = workspace::targets().unwrap();
        for (program, modules) in CORE {
            let target = targets.iter().find(|target| target.name == program).expect(program);
            let words = target.words().unwrap();
            for module in modules {
                let exists = |name| words.split(' ').any(|word| word == name);
                assert!(module.split("::").all(exists), "{program} has no module {module}");
                let test = format!("{module}::test");
                assert!(Selection::Core.wants(target, &test) && !Selection::Rest.wants(target, &test));
            }
            assert_eq!(Selection::Core.wants(target, "other::test"), modules.is_empty());
            assert_ne!(Selection::Rest.wants(target, "other::test"), modules.is_empty());
        }
    }
}
