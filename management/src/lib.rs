//! The management HTTP API and the web UI.
