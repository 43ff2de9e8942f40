//! The list of a broker's open connections. The listeners' limits bound it.

use std::collections::HashMap;
use std::sync::Arc;

use flowstone_protocol::pb::ClientConnection;
use parking_lot::Mutex;

use crate::period::short_id;

/// The connections that have sent a request.
#[derive(Debug, Default)]
pub struct OpenConnections(Arc<Mutex<Registry>>);

/// Locked when a connection is added or closed, and for a list. A request locks only its own connection.
#[derive(Debug, Default)]
struct Registry {
    next: u64,
    open: HashMap<u64, Arc<Mutex<ClientConnection>>>,
}

/// Keeps one connection in the list until it is dropped.
#[derive(Debug)]
pub struct ListedConnection {
    registry: Arc<Mutex<Registry>>,
    number: u64,
    connection: Arc<Mutex<ClientConnection>>,
}

impl OpenConnections {
    /// Adds a connection. [`ListedConnection::note`] says who uses it.
    pub fn add(&self, connection: ClientConnection) -> ListedConnection {
        let (connection, mut registry) = (Arc::new(Mutex::new(connection)), self.0.lock());
        let number = registry.next;
        registry.next += 1;
        registry.open.insert(number, Arc::clone(&connection));
        ListedConnection { registry: Arc::clone(&self.0), number, connection }
    }

    /// Returns the connections of `principal` in no order, or all if it is empty.
    pub fn list(&self, principal: &str) -> Vec<ClientConnection> {
        let open = Vec::from_iter(self.0.lock().open.values().cloned());
        let wanted = |connection: &Arc<Mutex<ClientConnection>>| {
            let connection = connection.lock();
            (principal.is_empty() || connection.principal == principal).then(|| connection.clone())
        };
        open.iter().filter_map(wanted).collect()
    }
}

impl ListedConnection {
    /// Notes the sender of a request. `login` is called only for a new principal. Nothing is allocated while the sender
    /// stays the same.
    pub fn note(&self, principal: &str, login: impl FnOnce() -> String, client_id: &str, software: Option<&str>) {
        let mut connection = self.connection.lock();
        if connection.principal != principal {
            connection.principal = principal.to_owned();
            connection.login = login();
        }
        short_id(client_id).clone_into(&mut connection.client_id);
        if let Some(software) = software {
            short_id(software).clone_into(&mut connection.software);
        }
    }

    /// Notes that parcels were holding up all requests of the connection's producer at this time.
    pub fn note_held_up(&self, at_ms: i64) {
        self.connection.lock().held_up_by_parcels_at_ms = at_ms;
    }
}

impl Drop for ListedConnection {
    fn drop(&mut self) {
        self.registry.lock().open.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_is_listed_with_its_latest_user_until_it_closes() {
        let open = OpenConnections::default();
        let listed = open.add(ClientConnection::default());
        listed.note("User:ANONYMOUS", || "none".to_owned(), "app", Some("librdkafka/2.6.0"));
        listed.note("User:ann", || "password".to_owned(), "app", None);
        let [connection] = &open.list("User:ann")[..] else { panic!("one connection") };
        assert_eq!([&connection.login, &connection.software], ["password", "librdkafka/2.6.0"]);
        assert_eq!((open.list("").len(), open.list("User:ANONYMOUS").len()), (1, 0));
        drop(listed);
        assert!(open.list("").is_empty());
    }
}
