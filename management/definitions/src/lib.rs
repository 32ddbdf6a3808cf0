//! RabbitMQ's definitions format: conversion of single objects, which the HTTP API shares, and
//! import and export of whole documents.

pub mod binding;
mod exchange;
pub mod grant;
mod json;
pub mod pattern;
pub mod policy;
mod queue;
pub mod user;
pub mod vhost;

pub use exchange::Exchange;
pub use json::{Difference, Invalid, table};
pub use queue::Queue;
