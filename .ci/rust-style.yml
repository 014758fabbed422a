# Rules for ast-grep, which .ci/lint runs. Each forbids a form that makes the code harder to read.
id: one-let-binds-one-thing
language: rust
severity: error
message: Write one `let` for each value.
rule:
  kind: let_declaration
  all:
    - has: { field: pattern, kind: tuple_pattern }
    - has: { field: value, kind: tuple_expression }
    - not: { has: { field: alternative, kind: block } }
---
id: parenthesised-receiver
language: rust
severity: error
message: Remove these parentheses. If the chain is too long, name a part of it.
rule:
  kind: parenthesized_expression
  inside: { kind: field_expression }
  has:
    any:
      - kind: identifier
      - kind: field_expression
      - kind: call_expression
      - kind: index_expression
      - kind: try_expression
---
id: condition-is-an-if
language: rust
severity: error
message: Write this condition as an `if`.
rule:
  any:
    - pattern: $CONDITION.then_some(())?
    - pattern: $CONDITION.then_some(()).$METHOD($$$)
---
id: name-says-what-it-is
language: rust
severity: error
message: Name this after what it holds.
rule:
  kind: identifier
  regex: ^it$
---
id: log-rules-have-names
language: rust
severity: error
message: Name this rule in protocols/agents/src/log_rules.rs, instead of comparing versions.
rule:
  kind: binary_expression
  has:
    regex: ^(\w+::)*LogRules::V\d+( as \w+)?$
---
id: injected-bugs-compile-away
language: rust
severity: error
message: Call `injects`, which compiles away in server-only builds.
files: ["protocols/**"]
rule:
  kind: field_expression
  has: { field: field, regex: ^injected_bug$ }
  not:
    inside:
      kind: function_item
      has: { field: name, regex: ^injects$ }
      stopBy: end
---
id: comment-names-a-version
language: rust
severity: error
message: Name a release number, format or protocol version instead of a commit.
ignores: ["tests/released/**"]
rule:
  kind: line_comment
  # Seven hex digits, except in the path of a released sample.
  regex: '[ (`][0-9a-f]{7}([^\w/]|$)'
  not: { regex: '\b([0-9]{7}|[a-f]{7})\b' }
