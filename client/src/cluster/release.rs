//! Refuses a cluster that is older than release 0.5.0. Its brokers ignore the fields of a request that they do not
//! know, and so would answer another question than the one that was asked.

use flowstone_protocol::pb;

use crate::error::{Error, ErrorCode, Result};

/// The oldest release whose brokers this client can use, and the feature level that it has brought.
const OLDEST_RELEASE: &str = "0.5.0";
const OLDEST_LEVEL: i32 = 6;
/// The beginnings of the versions of all releases before [`OLDEST_RELEASE`].
const OLDER_VERSIONS: [&str; 4] = ["0.1.", "0.2.", "0.3.", "0.4."];

/// A broker that has last registered with a release before [`OLDEST_RELEASE`].
#[derive(Clone, Debug)]
pub(super) struct OldBroker {
    id: i32,
    version: String,
}

impl OldBroker {
    pub(super) fn among(brokers: &[pb::Broker]) -> Option<Self> {
        let old = brokers.iter().find(|broker| OLDER_VERSIONS.iter().any(|older| broker.version.starts_with(older)))?;
        Some(Self { id: old.id, version: old.version.clone() })
    }

    /// Fails if this broker may still serve. `asked` is the cluster's answer to `WhoAmI`.
    ///
    /// A broker that was down during an upgrade is still listed with its old version. The feature level keeps it out.
    pub(super) fn check_is_shut_out(&self, asked: Result<pb::WhoAmIResponse>) -> Result<()> {
        match asked {
            Ok(answer) if answer.feature_level >= OLDEST_LEVEL => Ok(()),
            Err(error) if error.code() != ErrorCode::Unsupported => Err(error),
            _ => {
                let Self { id, version } = self;
                let text = format!(
                    "broker {id} runs Flowstone {version}, and this program needs {OLDEST_RELEASE} or later; use the \
                     programs of {version} until you have upgraded the cluster as `flowstone docs upgrading` says"
                );
                Err(Error::new(ErrorCode::Unsupported, text).into_final())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn old_among(versions: &[&str]) -> Option<OldBroker> {
        let broker = |(id, version): (i32, &&str)| pb::Broker { id, version: (*version).into(), ..Default::default() };
        OldBroker::among(&Vec::from_iter((1..).zip(versions).map(broker)))
    }

    #[test]
    fn only_versions_before_the_oldest_release_are_old() {
        assert!(old_among(&[OLDEST_RELEASE, "0.10.0", "0.41.0", "1.0.1"]).is_none());
        assert_eq!(old_among(&[OLDEST_RELEASE, "0.4.0"]).map(|old| old.id), Some(2));
    }

    #[test]
    fn old_broker_is_refused_unless_the_level_keeps_it_out() {
        let old = old_among(&["0.1.0"]).unwrap();
        let check = |asked| old.check_is_shut_out(asked).map_err(|error| error.code());
        let at = |feature_level| check(Ok(pb::WhoAmIResponse { feature_level, ..Default::default() }));
        assert_eq!([at(0), at(5), at(6)], [Err(ErrorCode::Unsupported), Err(ErrorCode::Unsupported), Ok(())]);
        assert_eq!(check(Err(Error::new(ErrorCode::TimedOut, "no answer"))), Err(ErrorCode::TimedOut));
    }
}
