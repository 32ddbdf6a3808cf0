//! The settings of RabbitMQ that mention TLS or logins, and can be left out without weakening either.

/// Whether the setting asks for what Bellwether does anyway, or restates a default of RabbitMQ's.
pub fn is_built_in(key: &[&str], value: &str) -> bool {
    matches!(
        (key, value),
        (
            ["auth_backends", _] | ["auth_backends", _, "authn" | "authz"],
            "internal" | "rabbit_auth_backend_internal"
        ) | (["auth_mechanisms", _], "PLAIN" | "AMQPLAIN")
            | (["anonymous_login_user"] | ["listeners", "ssl"] | ["ssl_options"], "none")
            | (["default_user_tags", "administrator"], "true")
            | (["default_permissions", _], ".*")
            | (["default_queue_type"], "classic")
            | (["definitions", "import_backend"], "local_filesystem")
            | (["credential_validator", "validation_backend"], ACCEPT_EVERYTHING)
            | (["ssl_cert_login_from"], "distinguished_name")
            | (["ssl_options", "verify"], "verify_none")
            | (["management", "oauth_initiated_logon_type"], "sp_initiated")
    ) || (value == "false" && is_switch(key))
}

/// Whether the setting only tunes something, whatever its value.
pub fn is_tuning(key: &[&str]) -> bool {
    matches!(
        key,
        ["ssl_handshake_timeout" | "password_hashing_module"]
            | [.., "num_acceptors", "ssl"]
            | ["mqtt" | "stomp", "login_timeout"]
            | ["management", "login_session_timeout"]
            | ["ssl_options", "log_alert" | "log_level" | "bypass_pem_cache"]
    )
}

const ACCEPT_EVERYTHING: &str = "rabbit_credential_validator_accept_everything";

/// Whether `false` turns off something that Bellwether does not do.
fn is_switch(key: &[&str]) -> bool {
    matches!(
        key,
        ["loopback_users", _]
            | ["ssl_allow_poodle_attack" | "track_auth_attempt_source"]
            | ["ssl_options", "fail_if_no_peer_cert" | "crl_check"]
            | ["management", "listener", "ssl"]
            | ["management", "oauth_enabled" | "enable_uaa"]
            | ["management", "disable_basic_auth" | "oauth_disable_basic_auth"]
            | [_, "require_auth_for_api_reference"]
            | ["mqtt" | "stomp" | "stream", "ssl_cert_login"]
            | ["web_stomp", "use_http_auth"]
            | ["prometheus", "authentication", "enabled"]
    )
}
