# Rules for ast-grep, which .ci/lint runs. Each forbids a form that saves a line and is harder to read.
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
