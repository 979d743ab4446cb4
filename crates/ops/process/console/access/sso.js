// Single sign-on: sends the user to the identity provider, and keeps the token fresh that it gives.

import { Failure, http, setLogin, ssoStep } from "../lib/api.js";

/** The login that this tab has begun. */
const BEGUN = "holdfast.sso.begun";
/** The refresh token, and when the present token expires. */
const RENEWAL = "holdfast.sso.renewal";
const PAUSE_MIN_MS = 1000;
const PAUSE_MAX_MS = 3600e3;

const redirect_uri = new URL(".", location.href).href;
const stored = (/** @type {string} */ key) => JSON.parse(sessionStorage.getItem(key) ?? "null");

/** @returns {Promise<boolean>} */
export const offersSso = () =>
  http("ui/sso").then(
    (answer) => answer.is_offered,
    () => false,
  );

/** Leaves for the provider's login page. */
export async function beginSso() {
  const { url, state, verifier } = await ssoStep({ authorize: { redirect_uri } });
  sessionStorage.setItem(BEGUN, JSON.stringify({ state, verifier, page: location.hash }));
  location.assign(url);
}

/** Finishes the login if the provider has sent the user back. After a reload, it goes on renewing the token. */
export async function resumeSso() {
  const answer = new URLSearchParams(location.search);
  if (!answer.has("state")) return planRenewal();
  const begun = stored(BEGUN);
  sessionStorage.removeItem(BEGUN);
  history.replaceState(null, "", location.pathname + (begun?.page ?? ""));
  // Otherwise a link could log its reader in as somebody else.
  if (answer.get("state") !== begun?.state) throw new Failure("This login did not begin in this tab. Log in again.");
  const code = answer.get("code");
  if (!code) throw new Failure(`The provider refuses: ${answer.get("error_description") ?? answer.get("error")}`);
  keep(await ssoStep({ redeem: { code, verifier: begun.verifier, redirect_uri } }));
}

/** Stops renewing the token. */
export function endSso() {
  sessionStorage.removeItem(RENEWAL);
}

/** @param {{id_token: string, expires_in: number, refresh_token: string | null}} tokens */
function keep({ id_token, expires_in, refresh_token }) {
  setLogin(id_token);
  sessionStorage.setItem(RENEWAL, JSON.stringify({ refresh_token, expires: Date.now() + 1000 * expires_in }));
  planRenewal();
}

/** Renews after half of the time that is left, so that there is time for further attempts. */
function planRenewal() {
  const renewal = stored(RENEWAL);
  if (!renewal?.refresh_token) return;
  const pause = (renewal.expires - Date.now()) / 2;
  if (pause >= PAUSE_MIN_MS) setTimeout(renew, Math.min(pause, PAUSE_MAX_MS));
}

async function renew() {
  const refresh_token = stored(RENEWAL)?.refresh_token;
  if (!refresh_token) return;
  const tokens = await ssoStep({ refresh: { refresh_token } }).catch(() => null);
  // The login may have ended meanwhile.
  if (tokens && stored(RENEWAL)) keep({ ...tokens, refresh_token: tokens.refresh_token ?? refresh_token });
  else planRenewal();
}
