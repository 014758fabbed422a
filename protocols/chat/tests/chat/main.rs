//! The chat's tests, in one binary so that the node is compiled only once.

mod admission;
mod calls;
mod clients;
mod contenders;
mod dial_rate;
mod error_codes;
mod gaps;
mod harness;
mod limits;
mod links;
mod members;
mod model;
mod order;
mod random_grid;
mod reordered;
mod resume;
mod runs;
mod slots;
mod suspension;
mod texts;
mod timing;
