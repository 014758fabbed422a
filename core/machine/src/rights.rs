//! Authorization: the roles of clients, and which commands they may send.

use alloc::format;
use alloc::string::String;
use core::fmt;

/// The role of a client. Each role includes the permissions of the roles before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// May send queries that change nothing.
    Read,
    /// The role `write`. May send all commands except administrative ones, such
    /// as those that crash a server or change the membership.
    Speak,
    /// May send every command.
    Admin,
}

impl Role {
    /// All roles, in order of increasing permissions.
    pub const ALL: [Self; 3] = [Self::Read, Self::Speak, Self::Admin];

    /// Parses the name of a role: `read`, `write` or `admin`, or `speak`, as older
    /// certificates spell `write`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "read" => Some(Self::Read),
            "write" | "speak" => Some(Self::Speak),
            "admin" => Some(Self::Admin),
            _ => None,
        }
    }

    /// Returns the role's name in certificates and error replies.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Speak => "write",
            Self::Admin => "admin",
        }
    }
}

/// What a client may do, for [`Machine::handle_rights`](crate::Machine::handle_rights).
#[derive(Clone, Copy, Hash)]
pub struct Rights {
    /// The client's role. Each command requires a minimum role.
    pub role: Role,
    /// An additional filter that the application sets. Given the role and a command's first word,
    /// it returns whether the command is allowed.
    pub allows: fn(Role, &[u8]) -> bool,
}

impl Rights {
    /// The maximum number of characters of a command that an error quotes.
    const ECHO: usize = 40;

    /// Returns the rights of `role` without an additional filter.
    #[must_use]
    pub const fn of(role: Role) -> Self {
        Self {
            role,
            allows: |_, _| true,
        }
    }

    /// Returns why the client may not send `command`, which needs the role `needed`; `None` if it
    /// may.
    #[must_use]
    pub fn refusal(&self, needed: Role, command: &[u8]) -> Option<String> {
        let mut words = command.split(u8::is_ascii_whitespace);
        let word = words.find(|word| !word.is_empty()).unwrap_or_default();
        if needed <= self.role && (word.is_empty() || (self.allows)(self.role, word)) {
            return None;
        }
        let word = String::from_utf8_lossy(word);
        let word: String = word.chars().take(Self::ECHO).collect();
        let reason = format!("{word:?} is not allowed for the role {}", self.role.name());
        Some(if needed <= self.role {
            reason
        } else {
            format!("{reason}: expected {}", needed.name())
        })
    }
}

impl fmt::Debug for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Rights").field(&self.role).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_and_own_rules_must_both_allow_a_command() {
        let mut rights = Rights::of(Role::Speak);
        assert_eq!(rights.refusal(Role::Speak, b"put a"), None);
        let reason = "\"put\" is not allowed for the role write: expected admin";
        let refusal = rights.refusal(Role::Admin, b" \tput a");
        assert_eq!(refusal.as_deref(), Some(reason));
        rights.allows = |role, word| role == Role::Admin || word != b"put";
        let refusal = rights.refusal(Role::Read, b"put\xff a");
        assert_eq!(refusal, None);
        let reason = "\"put\" is not allowed for the role write";
        assert_eq!(rights.refusal(Role::Read, b"put").as_deref(), Some(reason));
        assert_eq!(rights.refusal(Role::Read, b""), None);
    }
}
