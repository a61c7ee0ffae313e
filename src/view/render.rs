//! Answers as text: tables for people, the wire's own shapes for programs.

pub mod decision;
pub mod incident;
pub mod promotion;
pub mod status;
pub mod table;
pub mod text;
