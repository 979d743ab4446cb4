//! Logins with the tokens of an OpenID Connect provider.
//!
//! Nothing is stored for such a user: the token says who it is, and the settings turn its groups
//! into roles.
//!
//! | module       | what it knows                                            |
//! |--------------|----------------------------------------------------------|
//! | `options`    | settings                                                 |
//! | `token`      | which tokens are valid, and what they say; no I/O        |
//! | `signatures` | `ring` as the cryptography of `jsonwebtoken`             |
//! | `issuer`     | the requests to the provider                             |
//! | `refresh`    | when the provider's keys are fetched                     |
//! | `code_flow`  | how the console gets a token: authorization code, PKCE   |

mod code_flow;
mod issuer;
mod options;
mod refresh;
mod signatures;
mod token;

use std::sync::Arc;

use holdfast_runtime::{Clock, Secret};

pub use code_flow::{Authorization, Tokens};
use issuer::Issuer;
pub use options::OidcOptions;
use refresh::Refresher;
pub use token::{Identity, TokenError};

/// The identity provider in the settings.
pub struct Provider {
    options: OidcOptions,
    issuer: Arc<Issuer>,
    refresher: Refresher,
    clock: Arc<dyn Clock>,
}

impl Provider {
    /// Starts the provider's client, or returns `None` if no provider is configured. Does not wait
    /// for the provider, so that a server starts during an outage.
    pub(crate) fn start(
        options: &OidcOptions,
        clock: Arc<dyn Clock>,
    ) -> Result<Option<Self>, String> {
        if options.issuer.is_empty() {
            return Ok(None);
        }
        let issuer = Arc::new(Issuer::new(options)?);
        Ok(Some(Self {
            options: options.clone(),
            refresher: Refresher::start(Arc::clone(&issuer), options, Arc::clone(&clock)),
            issuer,
            clock,
        }))
    }

    /// Verifies a token, and returns its identity. Waits for the provider only if no known key has
    /// signed the token.
    pub(crate) async fn verify(&self, token: &Secret) -> Result<Arc<Identity>, TokenError> {
        let token = token.reveal();
        let options = &self.options;
        let known = self.refresher.current();
        let identity = match known.map(|known| known.keys.verify(token, options)) {
            None | Some(Err(TokenError::Signature)) => {
                token::check_unverified(token, options)?;
                self.refresher.fetch().await?.keys.verify(token, options)?
            }
            Some(verified) => verified?,
        };
        identity.check_time(self.now_ms())?;
        Ok(identity)
    }

    /// Whether this provider has issued the token of `identity`.
    pub(crate) fn has_issued(&self, identity: &Identity) -> bool {
        // The settings refuse an issuer with a `#`.
        identity.user.split('#').next() == Some(&self.options.issuer)
    }

    /// Checks that a token which was verified is still valid.
    pub(crate) fn check_again(&self, identity: &Identity) -> Result<(), TokenError> {
        identity.check_time(self.now_ms())?;
        match self.refresher.current() {
            Some(known) if known.keys.has_key_of(identity) => Ok(()),
            Some(_) => Err(TokenError::Signature),
            None => Err(TokenError::Unavailable),
        }
    }

    /// The time against which tokens are checked. The server's clock follows a jump of the
    /// machine's clock only slowly, and an expired token must not pass whichever of the two is
    /// right.
    fn now_ms(&self) -> u64 {
        self.clock.unix_ms().max(self.clock.machine_ms())
    }
}
