//! Tests of the `bellwether` binary, run as a process.

mod bad_input;
mod declare;
mod explain_login;
mod local_cluster;
mod manual;
mod notify;
mod ordinary_input;
mod restore;
mod secrets;
mod serve;
