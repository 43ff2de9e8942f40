//! `flowstone cert`: creates a private CA and certificates for brokers and clients, and shows certificates.

mod show;

use crate::command_line::args::Common;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use crate::output::{self, Shown, new_file};
use crate::values::principal;
use clap::{Args, Subcommand};
use flowstone_security::authority::{Authority, CA_DAYS, CERTIFICATE_DAYS, Issued, Validity};
use flowstone_security::certificate::format_time;
use flowstone_security::small_file;
use serde::Serialize;
use std::io;
use std::path::{Path, PathBuf};

const EXAMPLES: &str = "\
Examples:
  flowstone cert create-ca                            writes ca.crt and ca.key
  flowstone cert create-broker b1.example.com         writes b1.example.com.crt and b1.example.com.key
  flowstone cert create-client billing                writes billing.crt and billing.key
  flowstone cert show billing.crt

Only you can read the keys. No file is ever overwritten. Whoever has ca.key can pose as any broker or user.";

const BROKER_EXAMPLES: &str = "\
Examples:
  flowstone cert create-broker b1.example.com
  flowstone cert create-broker b1.example.com 10.0.0.1 localhost --name broker-1

Name every host at which clients or other brokers reach the broker. In its configuration:
  [tls]
  certificate = \"/etc/flowstone/b1.example.com.crt\"
  key = \"/etc/flowstone/b1.example.com.key\"
  ca = \"/etc/flowstone/ca.crt\"";

const CLIENT_EXAMPLES: &str = "\
Examples:
  flowstone cert create-client billing
  flowstone whoami --ca ca.crt --cert billing.crt --key billing.key

Brokers accept it if `tls.client_ca` names ca.crt.";

/// Create and show certificates for TLS
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum CertCommand {
    /// Create a certificate authority: ca.crt and ca.key
    #[command(after_help = "Examples:\n  flowstone cert create-ca\n  flowstone cert create-ca --dir certs")]
    CreateCa {
        #[command(flatten)]
        folder: Folder,
        /// Days until the CA expires
        #[arg(long, value_name = "N", default_value_t = CA_DAYS, value_parser = clap::value_parser!(u32).range(1..))]
        days: u32,
    },
    /// Create a broker's certificate and key, signed by the CA
    #[command(after_help = BROKER_EXAMPLES)]
    CreateBroker {
        /// Host names and IP addresses of the broker
        #[arg(value_name = "HOST", required = true)]
        hosts: Vec<String>,
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Create a certificate and key with which a client logs in, signed by the CA
    #[command(after_help = CLIENT_EXAMPLES)]
    CreateClient {
        /// Name of the user
        #[arg(value_name = "NAME", value_parser = principal::parse_user)]
        owner: String,
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Show the names, dates and usages of the certificates in a file
    #[command(after_help = "Examples:\n  flowstone cert show ca.crt\n  flowstone cert show billing.crt -o json")]
    Show {
        /// A PEM file
        file: PathBuf,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Folder {
    /// Folder of the CA and of the new files [default: the current folder]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl Folder {
    /// Returns the paths of the certificate file `STEM.crt` and the key file `STEM.key`, where `STEM` is `stem`.
    fn pair(&self, stem: &str) -> [PathBuf; 2] {
        ["crt", "key"].map(|ending| self.dir.as_deref().unwrap_or(Path::new("")).join(format!("{stem}.{ending}")))
    }
}

#[derive(Args, Debug)]
pub(crate) struct IssueArgs {
    #[command(flatten)]
    folder: Folder,
    /// Name the files STEM.crt and STEM.key [default: the first host, or the user's name]
    #[arg(long = "name", value_name = "STEM", value_parser = given_stem)]
    stem: Option<String>,
    /// Days until the certificate expires
    #[arg(long, value_name = "N", default_value_t = CERTIFICATE_DAYS, value_parser = clap::value_parser!(u32).range(1..))]
    days: u32,
}

fn given_stem(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains('/') {
        return Err("write a file name without a folder; --dir names the folder".to_owned());
    }
    Ok(text.to_owned())
}

/// Returns a file name for a host or a user. Characters with a meaning in paths or shells become `_`.
fn stem_of(name: &str) -> String {
    let is_plain = |at: usize, c: char| c.is_alphanumeric() || at > 0 && "._-@".contains(c);
    name.char_indices().map(|(at, c)| if is_plain(at, c) { c } else { '_' }).collect()
}

/// Output of the commands that create a certificate.
#[derive(Debug, Serialize)]
struct Written {
    certificate: String,
    key: String,
    /// End of the certificate's validity, in RFC 3339.
    expires: String,
}

impl Shown for Written {
    fn table(&self, _wide: bool) -> String {
        let Written { certificate, key, expires } = self;
        output::pairs([("certificate", certificate.clone()), ("key", key.clone()), ("expires", expires.clone())])
    }

    fn name(&self) -> String {
        self.certificate.clone()
    }
}

pub(crate) fn run(command: CertCommand, common: &Common) -> Outcome {
    let (paths, issued, validity) = match command {
        CertCommand::Show { file } => return show::run(&file, common),
        CertCommand::CreateCa { folder, days } => {
            let validity = Validity::days(days);
            let issued = new_authority(validity)?;
            if let Some(dir) = &folder.dir {
                std::fs::create_dir_all(dir)
                    .map_err(|error| Failure::failed(format!("cannot create {}: {error}", dir.display())))?;
            }
            (folder.pair("ca"), issued, validity)
        }
        CertCommand::CreateBroker { hosts, issue } => {
            let validity = Validity::days(issue.days);
            let issued = read_authority(&issue.folder.pair("ca"))?.broker(&hosts, validity).map_err(Failure::usage)?;
            (issue.folder.pair(&issue.stem.unwrap_or_else(|| stem_of(&hosts[0]))), issued, validity)
        }
        CertCommand::CreateClient { owner, issue } => {
            let (user, validity) = (principal::bare(&owner), Validity::days(issue.days));
            let issued = read_authority(&issue.folder.pair("ca"))?.client(user, validity).map_err(Failure::usage)?;
            (issue.folder.pair(&issue.stem.unwrap_or_else(|| stem_of(user))), issued, validity)
        }
    };
    write_pair(&paths, &issued)?;
    let [certificate, key] = paths.map(|path| path.display().to_string());
    let expires = format_time(validity.until_ms);
    say(format_args!("wrote {certificate} and {key}; the certificate expires at {expires}"));
    output::print_done(common.output, &Written { certificate, key, expires })
}

/// Creates a CA. Its name is unique, so that programs can tell an old and a new CA apart during a rotation.
pub(crate) fn new_authority(validity: Validity) -> Outcome<Issued> {
    let name = format!("Flowstone CA {:08x}", u32::from_be_bytes(flowstone_security::random()));
    let authority = Authority::create(&name, validity).map_err(Failure::usage)?;
    Ok(Issued { certificate: authority.certificate().to_owned(), key: authority.key().clone() })
}

/// Reads a CA from the files of its certificate and its key.
pub(crate) fn read_authority([certificate, key]: &[PathBuf; 2]) -> Outcome<Authority> {
    let read = |path: &Path| {
        small_file::read(path).map_err(|error| {
            let is_missing = error.kind() == io::ErrorKind::NotFound;
            let remedy =
                if is_missing { "; run `flowstone cert create-ca`, or name the CA's folder with --dir" } else { "" };
            Failure::usage(format!("cannot read {}: {error}{remedy}", path.display()))
        })
    };
    Authority::from_pem(&read(certificate)?, &read(key)?)
        .map_err(|why| Failure::usage(format!("cannot use {} and {}: {why}", certificate.display(), key.display())))
}

/// Writes a certificate and its key to new files. Writes both or neither.
pub(crate) fn write_pair([certificate, key]: &[PathBuf; 2], issued: &Issued) -> Outcome {
    new_file::write(key, issued.key.expose(), new_file::PRIVATE)?;
    new_file::write(certificate, &issued.certificate, new_file::PUBLIC).inspect_err(|_| {
        // The key is useless without its certificate, so a key that stays does no harm.
        let _ = std::fs::remove_file(key);
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_name_stays_in_folder() {
        for (name, stem) in [
            ("b1.example.com", "b1.example.com"),
            ("../ann", "_._ann"),
            ("*.example.com", "_.example.com"),
            ("::1", "__1"),
        ] {
            assert_eq!(stem_of(name), stem);
        }
    }
}
