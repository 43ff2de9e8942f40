//! Finds the keys for a bucket: in a file, or in the environment.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

/// Maximum size of a file with credentials.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Returns the value of an environment variable.
pub(crate) type Environment = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// Where the keys come from: the value of `archive.credentials`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    File(String),
    Environment,
    /// The identity that the cloud gives this machine or container.
    Platform,
}

impl Source {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match text {
            "" => Err("archive.credentials is not set; name a file, or write `environment` or `platform`".to_owned()),
            "environment" => Ok(Self::Environment),
            "platform" => Ok(Self::Platform),
            path => Ok(Self::File(path.to_owned())),
        }
    }
}

/// Named values, such as `AWS_ACCESS_KEY_ID`. It has no `Debug`, and no message quotes a value.
pub(crate) enum Keys {
    File(BTreeMap<String, String>),
    Environment(Environment),
}

impl Keys {
    /// Parses lines of the form `NAME=VALUE`. Also accepts what the file of AWS's tools or a shell script has around
    /// them: one `[profile]`, comments, `export`, quotes, and names in any case.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut values = BTreeMap::new();
        let mut profiles = 0;
        for (line, number) in text.split('\n').flat_map(|line| line.trim().split('\r')).zip(1..) {
            let line = line.trim();
            if line.is_empty() || line.starts_with(['#', ';']) {
                continue;
            }
            if line.starts_with('[') {
                profiles += 1;
                if profiles > 1 {
                    return Err(format!("line {number} begins a second profile; keep only the archive's"));
                }
                continue;
            }
            let pair = line.strip_prefix("export ").unwrap_or(line).split_once('=');
            let Some((name, value)) = pair.filter(|(name, _)| is_name(name.trim())) else {
                return Err(format!("line {number} is not of the form NAME=VALUE"));
            };
            let comment = [" #", "\t#"].iter().filter_map(|start| value.find(start)).min();
            let value = &value[..comment.unwrap_or(value.len())];
            if values.insert(name.trim().to_ascii_uppercase(), unquoted(value.trim()).to_owned()).is_some() {
                return Err(format!("line {number} sets a name for the second time; remove one of the lines"));
            }
        }
        Ok(Self::File(values))
    }

    /// Returns the value of `name`; `None` if it is missing or empty.
    pub(crate) fn get(&self, name: &str) -> Option<String> {
        let value = match self {
            Self::File(values) => values.get(name).cloned(),
            Self::Environment(variable) => variable(name),
        };
        value.map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    }

    /// Returns the value of `name`, which goes into the header of a request.
    pub(crate) fn token(&self, name: &str) -> Result<Option<String>, String> {
        match self.get(name) {
            Some(value) if !value.bytes().all(|byte| byte.is_ascii_graphic()) => {
                Err(format!("{name} contains a space, or a character that is not ASCII; copy it again"))
            }
            value => Ok(value),
        }
    }

    /// Like [`Self::token`], but fails if `name` has no value.
    pub(crate) fn require(&self, name: &str) -> Result<String, String> {
        self.token(name)?.ok_or_else(|| self.missing(name))
    }

    pub(crate) fn missing(&self, name: &str) -> String {
        match self {
            Self::File(_) => format!("the file has no value for {name}; add a line NAME=VALUE"),
            Self::Environment(_) => format!("the variable {name} is not set in the broker's environment"),
        }
    }
}

/// Returns the text of a file with credentials, without a byte order mark. Blocks on disk I/O.
pub(crate) fn read(path: &str) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| format!("cannot read the file: {error}"))? as u64 > FILE_BYTES_MAX {
        return Err(format!("the file is larger than {} KiB, so it is no file of keys", FILE_BYTES_MAX >> 10));
    }
    Ok(flowstone_basics::text::decode(&bytes).map_err(|error| error.to_string())?.into_owned())
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

fn unquoted(value: &str) -> &str {
    ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(value)
}
