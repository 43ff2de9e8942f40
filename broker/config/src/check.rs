//! Validates the rules that involve more than one configuration key.

use flowstone_coordination::config::topic::{TopicConfig, TopicOverrides};
use flowstone_coordination::config::units::show_duration;

use super::origin::ConfigError;
use super::settings::{Config, KafkaAddress};
use super::syntax::split_address;
use super::values::is_unspecified;

/// Maximum size of a produce request without its batch: protobuf framing and the other fields.
const REQUEST_OVERHEAD_BYTES: usize = 1 << 10;

impl Config {
    /// Checks the rules that involve several configuration keys. For example, listeners that other machines can reach
    /// need TLS or `security.insecure`, and the topic defaults must obey the configured limits. Also reads and checks
    /// the files named in the `[tls]` section.
    ///
    /// # Errors
    /// [`ConfigError::Conflict`], with an explanation of what to change.
    pub fn check(&self) -> Result<(), ConfigError> {
        let conflict = |text: String| Err(ConfigError::Conflict(text));
        let listeners = [
            ("client", &self.listen.client, &self.advertise.client),
            ("peer", &self.listen.peer, &self.advertise.peer),
            ("admin", &self.listen.admin, &self.advertise.admin),
        ];
        for (name, listen, advertise) in listeners {
            let (host, _) = split_address(listen)
                .map_err(|reason| ConfigError::Conflict(format!("listen.{name} = `{listen}`: {reason}")))?;
            self.check_protected(name, listen, &host)?;
            // The admin address may be unspecified: `flowstone doctor` then uses the host of the broker's client
            // address. The other two must be reachable as advertised.
            if advertise.is_empty() && is_unspecified(&host) && name != "admin" {
                return conflict(format!(
                    "listen.{name} = `{listen}` listens on every address, so it cannot be advertised; set \
                     advertise.{name} to the address at which others reach this broker"
                ));
            }
        }
        self.check_kafka()?;
        for address in &self.http.listen {
            let (host, _) = split_address(address)
                .map_err(|reason| ConfigError::Conflict(format!("listen.http = `{address}`: {reason}")))?;
            self.check_protected("http", address, &host)?;
        }
        if self.batch_bytes_max() == 0 {
            return conflict(format!("limits.request_bytes must be above {REQUEST_OVERHEAD_BYTES} bytes"));
        }
        if self.limits.receiving_bytes < 2 * self.limits.request_bytes {
            return conflict(format!(
                "limits.receiving_bytes ({}) is below twice limits.request_bytes ({}): large messages would wait for \
                 each other; raise the first or lower the second",
                self.limits.receiving_bytes, self.limits.request_bytes
            ));
        }
        if self.is_set("limits.connection_window_bytes")
            && self.limits.connection_window_bytes < self.limits.stream_window_bytes
        {
            return conflict(format!(
                "limits.connection_window_bytes ({}) is below limits.stream_window_bytes ({}); raise the first or \
                 lower the second",
                self.limits.connection_window_bytes, self.limits.stream_window_bytes
            ));
        }
        let (shortest, longest) = (self.group.session_timeout_min, self.group.session_timeout_max);
        if !(shortest..=longest).contains(&self.group.session_timeout) {
            return conflict(format!(
                "group.session_timeout ({}) is not within group.session_timeout_min ({}) and group.session_timeout_max \
                 ({}); change one of them",
                show_duration(self.group.session_timeout),
                show_duration(shortest),
                show_duration(longest)
            ));
        }
        let mut seeds = self.cluster.seeds.clone();
        seeds.sort();
        if let Some(twice) = seeds.windows(2).find(|pair| pair[0] == pair[1]) {
            return conflict(format!("cluster.seeds names `{}` twice; name every broker once", twice[0]));
        }
        if let Some(nowhere) =
            seeds.iter().find(|seed| split_address(seed).is_ok_and(|(host, port)| is_unspecified(&host) || port == 0))
        {
            return conflict(format!(
                "cluster.seeds names `{nowhere}`, which is not a reachable address; write the address and port at \
                 which other brokers reach that broker"
            ));
        }
        self.check_tls()?;
        self.check_oidc()?;
        self.check_archive()?;
        self.check_parcels()?;
        let topics = TopicConfig::resolve(&self.topic, &TopicOverrides::new())
            .and_then(|topics| topics.check(1, self.batch_bytes_max()));
        topics.map_err(|error| ConfigError::Conflict(format!("section [topic]: {}", error.message)))
    }

    /// Checks that each Kafka listener has an address to advertise. A listener that other machines can reach must also
    /// require TLS, unless `security.insecure` is set.
    fn check_kafka(&self) -> Result<(), ConfigError> {
        let conflict = |text: String| Err(ConfigError::Conflict(text));
        for listener in &self.kafka.listen {
            let (host, _) = split_address(&listener.address)
                .map_err(|reason| ConfigError::Conflict(format!("listen.kafka = `{listener}`: {reason}")))?;
            self.check_protected("kafka", &listener.to_string(), &host)?;
            let is_told = self.kafka.advertise.iter().any(|address| address.name == listener.name);
            if is_unspecified(&host) && !is_told {
                return conflict(format!(
                    "listen.kafka = `{listener}` listens on every address, so it cannot be advertised; set \
                     advertise.kafka to the address at which clients reach this broker"
                ));
            }
        }
        let unknown = |told: &&KafkaAddress| self.kafka.listen.iter().all(|listener| listener.name != told.name);
        if let Some(told) = self.kafka.advertise.iter().find(unknown) {
            return conflict(format!(
                "advertise.kafka names a listener `{}` that is not in listen.kafka; write `{}=host:port` there, or \
                 remove it",
                told.name, told.name
            ));
        }
        Ok(())
    }

    /// Returns the size in bytes of the largest batch that fits into a produce request.
    pub fn batch_bytes_max(&self) -> usize {
        self.limits.request_bytes.saturating_sub(REQUEST_OVERHEAD_BYTES)
    }

    /// Returns whether `cluster.seeds` lists any broker besides this broker. If not, this broker forms a cluster alone.
    /// `peer_address` is this broker's address, as other brokers dial it.
    pub fn has_other_seeds(&self, peer_address: &str) -> bool {
        self.cluster.seeds.iter().any(|seed| *seed != self.listen.peer && seed != peer_address)
    }
}
