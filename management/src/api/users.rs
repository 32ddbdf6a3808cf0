//! `/api/users` and `/api/permissions`. All of it requires an administrator.

use axum::http::StatusCode;
use bellwether_client::admin::{
    Account, HashAlgorithm, ManageError, PasswordHash, Put, PutOutcome, UserError, UserName,
};
use bellwether_client::{Client, VirtualHost};
use bellwether_definitions::grant;
use bellwether_definitions::user::{self, User};
use serde_json::{Value, json};

use super::input::{Fields, Parameters, Segments, missing};
use super::listing::Listing;
use super::{Answer, Route, Status, Written, guest, merge, put_status, scope};
use crate::{ApiError, Caller, Tag};

const USER: &str = "/api/users/{name}";
const GRANT: &str = "/api/permissions/{vhost}/{name}";

pub(super) fn routes() -> Vec<Route> {
    let hashed = json!({
        "password_hash": "", "hashing_algorithm": "rabbit_password_hashing_sha256",
        "tags": ["management"],
    });
    let user = merge(hashed.clone(), json!({ "name": "ada", "limits": {} }));
    let patterns = json!({ "configure": "^orders", "write": ".*", "read": ".*" });
    let grant = merge(patterns.clone(), json!({ "user": "ada", "vhost": "/" }));
    let grants = |path, summary| Route::get(path, list_grants, summary).lists(grant.clone());
    vec![
        Route::get("/api/users", list, "The users").lists(user.clone()),
        Route::get("/api/users/without-permissions", list_without_grants, "Users without access")
            .lists(user.clone()),
        Route::post("/api/users/bulk-delete", delete_many, "Delete several users")
            .body(json!({ "users": ["ada"] }), &["users"])
            .done(),
        Route::get(USER, show, "A user").shows(user),
        Route::put(USER, put, "Add or update a user; what is left out stays as it is")
            .query("must_exist", json!(false), "Fail with 404 instead of adding the user.")
            .body(merge(hashed, json!({ "password": "correct horse" })), &[])
            .creates(),
        Route::delete(USER, delete, "Delete a user and close its connections").done(),
        grants("/api/permissions", "All permissions"),
        grants("/api/users/{name}/permissions", "The permissions of a user"),
        grants("/api/vhosts/{vhost}/permissions", "The permissions in a virtual host"),
        Route::get(GRANT, show_grant, "A user's permissions in a virtual host")
            .shows(grant.clone()),
        Route::put(GRANT, put_grant, "Set a user's permissions in a virtual host")
            .body(patterns, &["configure", "write", "read"])
            .creates(),
        Route::delete(GRANT, delete_grant, "Revoke a user's access to a virtual host").done(),
        Route::get("/api/auth/hash_password/{password}", hash_password, "A salted SHA-256 hash")
            .returns(json!({ "ok": "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR" })),
    ]
}

pub(super) async fn administrator(caller: &Caller) -> Result<Client, ApiError> {
    caller.require(Tag::Administrator)?;
    caller.any_client().await
}

/// Reads accounts with their password hashes, or without them if the connection is not secure
/// enough for the broker to send them.
async fn with_secrets<T, F>(read: impl Fn(bool) -> F) -> Result<T, ApiError>
where
    F: Future<Output = Result<T, ManageError>>,
{
    match read(true).await {
        Err(ManageError::AccessRefused { .. }) => Ok(read(false).await?),
        read => Ok(read?),
    }
}

/// A hash that is withheld is left out, because an empty one means that there is no password.
fn to_json(account: &Account) -> Value {
    let mut shown = user::to_json(account);
    // Typed clients accept only RabbitMQ's algorithms, of which this is nearest to SCRAM-SHA-256.
    if account.secret.as_ref().is_some_and(|secret| secret.hash.is_none()) {
        shown["hashing_algorithm"] = HashAlgorithm::Sha256.name().into();
    }
    let is_withheld = account.has_password && account.secret.is_none();
    if let Some(fields) = shown.as_object_mut().filter(|_| is_withheld) {
        fields.retain(|name, _| name != "password_hash" && name != "hashing_algorithm");
    }
    shown
}

async fn list(caller: Caller, listing: Listing) -> Written {
    let client = administrator(&caller).await?;
    let mut all = with_secrets(|secrets| client.accounts(secrets)).await?;
    all.extend(guest::account(&caller, &client, None).await?);
    all.sort_by(|one, other| one.user.cmp(&other.user));
    listing.all(all.iter().map(to_json))
}

async fn list_without_grants(caller: Caller, listing: Listing) -> Written {
    let client = administrator(&caller).await?;
    let all = with_secrets(|secrets| client.accounts(secrets)).await?;
    listing.all(all.iter().filter(|account| account.grants.is_empty()).map(to_json))
}

async fn show(caller: Caller, path: Segments, listing: Listing) -> Answer {
    let (client, name) = (administrator(&caller).await?, UserName::new(path.get("name"))?);
    let account = with_secrets(|secrets| client.account(&name, secrets)).await?;
    let account = account.or(guest::account(&caller, &client, Some(&name)).await?);
    listing.one(to_json(&account.ok_or_else(ApiError::not_found)?))
}

async fn put(caller: Caller, path: Segments, parameters: Parameters, body: Fields) -> Status {
    let client = administrator(&caller).await?;
    let user = User::parse(path.get("name"), body.json())?;
    guest::store_if_built_in(&caller, &client, &user.name).await?;
    let present = with_secrets(|secrets| client.account(&user.name, secrets)).await?;
    let mut update = user.update(present.as_ref()).await?;
    update.must_exist = parameters.flag("must_exist")?;
    Ok(put_status(client.put(Put::Account(update)).await? == PutOutcome::Created))
}

/// The path holds a password, so it must not be logged.
async fn hash_password(caller: Caller, path: Segments) -> Answer {
    caller.require(Tag::Administrator)?;
    let hash = PasswordHash::of(HashAlgorithm::Sha256, rand::random(), path.get("password"));
    Ok(json!({ "ok": hash.to_base64() }).into())
}

async fn delete(caller: Caller, path: Segments) -> Status {
    let (client, name) = (administrator(&caller).await?, UserName::new(path.get("name"))?);
    guest::check_deletable(&caller, &client, &name).await?;
    client.delete_user(&name, false).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Users that do not exist are skipped, so a request that failed partway can be repeated.
async fn delete_many(caller: Caller, body: Fields) -> Status {
    let client = administrator(&caller).await?;
    let names = body.list("users")?.ok_or_else(|| missing("users"))?;
    let names: Vec<UserName> = names.iter().map(UserName::new).collect::<Result<_, _>>()?;
    for name in &names {
        guest::check_deletable(&caller, &client, name).await?;
    }
    let mut deleted = 0;
    for name in &names {
        match client.delete_user(name, false).await {
            Ok(()) => deleted += 1,
            Err(UserError::NoSuchUser { .. }) => {}
            Err(error) if deleted == 0 => return Err(error.into()),
            Err(error) => {
                let reason = format!("{deleted} users were deleted, and then {name} not: {error}");
                return Err(ApiError::outcome_unknown(reason));
            }
        }
    }
    Ok(StatusCode::NO_CONTENT)
}

/// The account that the path names, or else all, and the virtual host that it names.
pub(super) async fn named_accounts(
    caller: &Caller,
    path: &Segments,
) -> Result<(Vec<Account>, Option<VirtualHost>), ApiError> {
    let (client, host) = (administrator(caller).await?, scope::optional_host(caller, path).await?);
    let name = path.optional("name").map(UserName::new).transpose()?;
    let guest = guest::account(caller, &client, name.as_ref()).await?;
    let accounts = match name {
        Some(name) => {
            vec![client.account(&name, false).await?.or(guest).ok_or_else(ApiError::not_found)?]
        }
        None => client.accounts(false).await?.into_iter().chain(guest).collect(),
    };
    Ok((accounts, host))
}

/// The permissions of the user and in the virtual host that the path names, if it does.
async fn grants(caller: &Caller, path: &Segments) -> Result<Vec<Value>, ApiError> {
    let ((accounts, host), mut all) = (named_accounts(caller, path).await?, Vec::new());
    for Account { user, grants, .. } in &accounts {
        let wanted = grants.iter().filter(|one| host.iter().all(|host| one.virtual_host == *host));
        all.extend(wanted.map(|one| grant::to_json(user, one)));
    }
    Ok(all)
}

async fn list_grants(caller: Caller, path: Segments, listing: Listing) -> Written {
    listing.all(grants(&caller, &path).await?)
}

async fn show_grant(caller: Caller, path: Segments, listing: Listing) -> Answer {
    listing.one(grants(&caller, &path).await?.pop().ok_or_else(ApiError::not_found)?)
}

async fn put_grant(caller: Caller, path: Segments, body: Fields) -> Status {
    let client = administrator(&caller).await?;
    let (name, host) = (UserName::new(path.get("name"))?, VirtualHost::new(path.get("vhost"))?);
    let unknown = || ApiError::bad_request("vhost_or_user_not_found");
    client.find_virtual_host(&host).await?.ok_or_else(unknown)?;
    let grant = grant::parse(host, body.json())?;
    match guest::account(&caller, &client, Some(&name)).await? {
        Some(guest) if guest.grants.contains(&grant) => return Ok(StatusCode::NO_CONTENT),
        Some(guest) => guest::store(&client, guest).await?,
        None => {}
    }
    match client.put(Put::Grant(name, grant)).await {
        Err(ManageError::NoSuchUser { .. }) => Err(unknown()),
        outcome => Ok(put_status(outcome? == PutOutcome::Created)),
    }
}

async fn delete_grant(caller: Caller, path: Segments) -> Status {
    grants(&caller, &path).await?.pop().ok_or_else(ApiError::not_found)?;
    let (name, host) = (UserName::new(path.get("name"))?, VirtualHost::new(path.get("vhost"))?);
    let client = caller.any_client().await?;
    guest::store_if_built_in(&caller, &client, &name).await?;
    client.set_permissions(&name, &host, None).await?;
    Ok(StatusCode::NO_CONTENT)
}
