//! Single sign-on: the browser returns the authorization code to a loopback port (RFC 8252).

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::net::Ipv4Addr;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::api::types::SignInStarted;
use crate::api::{Api, Call, paths};
use crate::console::Console;
use crate::credentials::Login;
use crate::failure::{Exit, Failure};
use crate::open_console::open_browser;
use crate::options::Options;

/// Matches how long the node accepts the `state` parameter.
const SIGN_IN_TIMEOUT: Duration = Duration::from_mins(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const HEAD_BYTES_MAX: u64 = 64 * 1024;
const CONNECTIONS_MAX: usize = 16;

type Parameters = BTreeMap<String, String>;

pub(super) async fn sign_in(
    options: &Options,
    no_browser: bool,
    console: &mut Console<'_>,
) -> Result<Login, Failure> {
    let api = Api::functions(options)?;
    let methods = api.call(paths::oidc().get()).await?;
    if !methods
        .json::<Value>()
        .is_ok_and(|methods| methods["issuer"].is_string())
    {
        return Err(Failure::usage(
            "no EMAIL given, and this node has no identity provider (oidc.issuer)",
        )
        .hint("log in with a password: hearth login EMAIL"));
    }
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let verifier = URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
    let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(&verifier));
    let return_to = format!("http://{}/callback", listener.local_addr()?);
    let body = json!({"codeChallenge": challenge, "returnTo": return_to});
    let SignInStarted { url, state } = fetch(&api, paths::oidc_start().post().json(&body)).await?;
    writeln!(console.err, "sign in with a browser at:\n{url}")?;
    if !no_browser && console.is_terminal && protocol::jwt::secure_url(&url).is_some() {
        open_browser(&url, console)?;
    }
    let returned = timeout(SIGN_IN_TIMEOUT, wait_for_return(&listener, &state, console)).await;
    let parameters = returned.map_err(|_| {
        Failure::new(Exit::Unauthorised, "the sign-in timed out after 10 minutes")
    })??;
    let Some(code) = parameters.get("code") else {
        let why = parameters
            .get("error_description")
            .or_else(|| parameters.get("error"));
        return Err(Failure::new(
            Exit::Unauthorised,
            format!(
                "the identity provider rejected the sign-in: {}",
                why.map_or("no reason given", String::as_str)
            ),
        ));
    };
    let body = json!({"code": code, "state": state, "codeVerifier": verifier});
    let tokens = fetch(&api, paths::oidc_token().post().json(&body)).await?;
    let mut login = Login::new(options, "", tokens);
    login.is_federated = true;
    let options = Options {
        token_file: None,
        login: Some(login.clone()),
        ..options.clone()
    };
    let me = Api::functions(&options)?.fetch(paths::me().get()).await?;
    login.email = crate::records::text(&me["email"]);
    Ok(login)
}

async fn fetch<T: DeserializeOwned>(api: &Api, call: Call<T>) -> Result<T, Failure> {
    let response = api.call(call).await?;
    // Drop the usual hints, which would suggest logging in.
    response
        .accept()
        .map_err(|failure| Failure::new(failure.exit, failure.message))?
        .json()
}

/// Waits for the browser, or for the user to paste the address that a browser on another machine could not open.
async fn wait_for_return(
    listener: &TcpListener,
    state: &str,
    console: &mut Console<'_>,
) -> io::Result<Parameters> {
    let (sender, mut pasted) = mpsc::channel(1);
    if io::stdin().is_terminal() {
        writeln!(
            console.err,
            "if your browser is on another machine, its final page will fail to load; paste that page's URL here"
        )?;
        // Use a plain thread, because the runtime would wait for a blocking task on exit.
        std::thread::spawn(move || {
            io::stdin()
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.blocking_send(line))
        });
    }
    // Browsers open connections that they never use.
    let mut requests = FuturesUnordered::new();
    loop {
        console.err.flush()?;
        tokio::select! {
            accepted = listener.accept(), if requests.len() < CONNECTIONS_MAX => {
                requests.push(timeout(REQUEST_TIMEOUT, serve_callback(accepted?.0, state)));
            }
            Some(answered) = requests.next() => if let Ok(Some(parameters)) = answered {
                return Ok(parameters);
            },
            Some(line) = pasted.recv() => match parameters(line.trim(), state) {
                Some(parameters) => return Ok(parameters),
                None => writeln!(console.err, "expected the full URL, starting with http://127.0.0.1")?,
            },
        }
    }
}

async fn serve_callback(mut stream: TcpStream, state: &str) -> Option<Parameters> {
    let mut head = BufReader::new((&mut stream).take(HEAD_BYTES_MAX)).lines();
    let parameters = parameters(head.next_line().await.ok()??.split(' ').nth(1)?, state);
    // Unread headers would reset the connection.
    while !head.next_line().await.ok()??.is_empty() {}
    let (status, text) = match parameters {
        Some(_) => ("200 OK", "Return to the terminal. You can close this tab."),
        None => (
            "404 Not Found",
            "This request does not match the sign-in that hearth login is waiting for.",
        ),
    };
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n{text}\n"
    );
    let _ = stream.write_all(response.as_bytes()).await;
    parameters
}

/// Parses the callback parameters from a URL, if its `state` matches this sign-in.
fn parameters(address: &str, state: &str) -> Option<Parameters> {
    let (_, query) = address.split_once("/callback?")?;
    let parameters: Parameters = url::form_urlencoded::parse(query.as_bytes())
        .into_owned()
        .collect();
    (parameters.get("state")? == state).then_some(parameters)
}
