//! The two certificate authorities of a folder, and the stages in which one is replaced.
//!
//! `NAME.pem` has every authority that the machines trust, and `NAME.key` is the key of the first.
//! During a replacement, the new authority is also in `NAME-next.pem` and `NAME-next.key`.

use std::{fs, io::ErrorKind};

use anyhow::{Context, bail};
use holdfast_tls::authority::{Authority, replace_file};
use serde::{Deserialize, Serialize};

use crate::folder::{Folder, read, write};

/// Who trusts an authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trust {
    /// Nodes and etcd. Each certificate of this authority gives full access to the cluster.
    Peers,
    /// Applications and load balancers.
    Clients,
}

/// How far the replacement of an authority is. All machines finish a stage before the next begins, so
/// each always trusts the certificates of all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Stage {
    /// The machines learn to trust the new authority too.
    Trusting,
    /// All machines trust both authorities. Clients may not do so yet.
    Trusted,
    /// The machines get certificates of the new authority.
    Signing,
    /// The machines stop trusting the old authority.
    Dropping,
}

impl Trust {
    pub(crate) const ALL: [Self; 2] = [Self::Peers, Self::Clients];

    /// The name of the authority's files, without their endings.
    pub(crate) fn stem(self) -> &'static str {
        match self {
            Self::Peers => "peer-ca",
            Self::Clients => "ca",
        }
    }

    /// The name of the files of the authority that replaces this one.
    pub(crate) fn next_stem(self) -> String {
        format!("{}-next", self.stem())
    }

    /// The command that replaces the authority.
    pub(crate) fn command(self) -> &'static str {
        match self {
            Self::Peers => "holdfast cluster renew --new-authority",
            Self::Clients => "holdfast cluster renew --new-authority=clients",
        }
    }
}

impl Folder {
    /// The authority that issues certificates now. `None` if its key was lost with an earlier folder.
    pub(crate) fn signer(&self, trust: Trust) -> anyhow::Result<Option<Authority>> {
        let stem = match self.inventory.new_authorities.get(&trust) {
            Some(Stage::Signing | Stage::Dropping) => trust.next_stem(),
            Some(Stage::Trusting | Stage::Trusted) | None => trust.stem().to_owned(),
        };
        if !self.path.join(format!("{stem}.key")).exists() {
            return Ok(None);
        }
        Ok(Some(Authority::open(&self.path, &stem)?))
    }

    /// Fails unless the folder can issue all certificates of a machine.
    pub(crate) fn require_signers(&self) -> anyhow::Result<()> {
        for trust in Trust::ALL {
            if self.signer(trust)?.is_none() {
                bail!(
                    "{} has no {}.key, so it can't issue certificates. Run: {}\nif a machine is lost too, run instead: holdfast cluster recover NAME=NEW_HOST",
                    self.path.display(),
                    trust.stem(),
                    trust.command()
                );
            }
        }
        Ok(())
    }

    /// Changes the files of an authority to those of a stage of its replacement. It can be repeated.
    pub(crate) fn enter_stage(&mut self, trust: Trust, stage: Stage) -> anyhow::Result<()> {
        let next = trust.next_stem();
        if !self.inventory.new_authorities.contains_key(&trust) {
            // An earlier replacement may have been interrupted before it removed these files.
            self.remove_next(trust)?;
        }
        // Some programs find an issuer by its name, so each authority gets another one.
        let number = rand::random::<u32>();
        let title = format!(
            "Holdfast {} {} {number:08x}",
            self.inventory.id,
            trust.stem()
        );
        Authority::open_or_create(&self.path, &next, &title)?;
        self.inventory.new_authorities.insert(trust, stage);
        self.save()?;

        let file = |stem: &str, ending: &str| self.path.join(format!("{stem}.{ending}"));
        let new = read(&file(&next, "pem"))?;
        let mut trusted = read(&file(trust.stem(), "pem"))?;
        if stage == Stage::Dropping {
            write(&file(trust.stem(), "key"), read(&file(&next, "key"))?)?;
            trusted = new;
        } else if !trusted.ends_with(&new) {
            trusted.extend(new);
        }
        let file = file(trust.stem(), "pem");
        replace_file(&file, &trusted, 0o644)
            .with_context(|| format!("cannot write {}", file.display()))
    }

    /// Ends a replacement whose last stage is done.
    pub(crate) fn end_replacement(&mut self, trust: Trust) -> anyhow::Result<()> {
        self.inventory.new_authorities.remove(&trust);
        self.save()?;
        self.remove_next(trust)
    }

    fn remove_next(&self, trust: Trust) -> anyhow::Result<()> {
        for ending in ["key", "pem"] {
            let file = self.path.join(format!("{}.{ending}", trust.next_stem()));
            match fs::remove_file(&file) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                removed => removed.with_context(|| format!("cannot remove {}", file.display()))?,
            }
        }
        Ok(())
    }
}
