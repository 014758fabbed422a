//! A common type for the events of a node's services, each of which has its own event type.

use crate::event::NodeEvent;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use chatroom_machine::{Event, Level, LinkNews};
use core::any::Any;
use core::fmt;
use core::hash::{Hash, Hasher};

/// An event of any type.
trait AnyEvent: Event + Any + Send + Sync {}
impl<E: Event + Any + Send + Sync> AnyEvent for E {}

/// An event of one of a node's [services](crate::Services), displayed as `SERVICE: EVENT`.
#[derive(Clone, Debug)]
pub struct ServiceEvent {
    pub(super) service: Arc<str>,
    level: Level,
    event: Arc<dyn AnyEvent>,
}

impl ServiceEvent {
    /// Wraps a service's event. The caller fills in the service's name.
    ///
    /// Routine connection events are lowered to the debug level, because the host node already logs
    /// changes of the underlying links.
    pub(crate) fn new<E: Event + Send + Sync + 'static>(event: NodeEvent<E>) -> Self {
        let is_routine = event.level() == Level::Info && !matches!(event, NodeEvent::Protocol(_));
        let level = if is_routine {
            Level::Debug
        } else {
            event.level()
        };
        Self {
            service: Arc::default(),
            level,
            event: Arc::new(event),
        }
    }

    /// Returns the event that a service is down.
    pub(super) fn down(reason: &str) -> Self {
        Self {
            service: Arc::default(),
            level: Level::Warn,
            event: Arc::new(Down(reason.into())),
        }
    }

    /// Returns the name of the service.
    #[must_use]
    pub fn service(&self) -> &str {
        &self.service
    }

    /// Returns the event, if its service's events have the type `E`.
    #[must_use]
    pub fn get<E: 'static>(&self) -> Option<&NodeEvent<E>> {
        let event: &dyn Any = &*self.event;
        event.downcast_ref()
    }

    fn text(&self) -> String {
        format!("{:?}", self.event)
    }
}

impl Event for ServiceEvent {
    fn level(&self) -> Level {
        self.level
    }

    fn link_news(&self) -> Option<LinkNews> {
        self.event.link_news()
    }
}

impl fmt::Display for ServiceEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.service, self.event)
    }
}

/// The service is down, for this reason.
#[derive(Debug)]
struct Down(String);

impl Event for Down {
    fn level(&self) -> Level {
        Level::Warn
    }
}

impl fmt::Display for Down {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "is down: {}", self.0)
    }
}

/// Two events are equal if their services and their contents are.
impl PartialEq for ServiceEvent {
    fn eq(&self, other: &Self) -> bool {
        self.service == other.service && self.text() == other.text()
    }
}

impl Eq for ServiceEvent {}

impl Hash for ServiceEvent {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.service, self.text()).hash(state);
    }
}
