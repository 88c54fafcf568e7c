//! What an operator does to messages reaches their holders before the command returns. Otherwise a
//! holder would deliver a message that was held or deleted, if this host were lost.

use std::time::Duration;

use futures_util::future::join_all;
use mxfleet_cluster::{HostId, timers};
use mxfleet_spool::{EntryId, Hold};

use super::{Responder, find};
use crate::copies::Copies;
use crate::copies::messages::{Call, CallAnswer, IDS_MAX};

/// Time for the answer of a holder. Somebody waits for it.
const TIMEOUT: Duration = timers::ANSWER;

impl Copies {
    /// Store the present state of messages here and on their holders. Returns the number of those
    /// for which that has failed; a holder learns of them when it answers again.
    pub async fn confirm(&self, ids: &[EntryId]) -> u64 {
        if !ids.is_empty() && self.cx.spool.flush().await.is_err() {
            return ids.len() as u64;
        }
        let (mut silent, mut unconfirmed) = (Vec::new(), 0);
        for ids in ids.chunks(IDS_MAX) {
            unconfirmed += self.confirm_part(ids, &mut silent).await;
        }
        unconfirmed
    }

    /// `silent`: the hosts that have not answered, and are not called again.
    async fn confirm_part(&self, ids: &[EntryId], silent: &mut Vec<HostId>) -> u64 {
        let cx = &self.cx;
        let with = |hold| ids.iter().copied().filter(move |id| cx.spool.hold_of(*id) == hold);
        let ended = find::ended(cx, with(None).collect()).await;
        let call = Call::Operated {
            held: with(Some(Hold::Operator)).collect(),
            released: with(Some(Hold::No)).collect(),
            ended: ended.into_iter().collect(),
        };
        // A host that has taken a message over confirms its release, too.
        let may_be_lost = !cx.is_sole_owner();
        let may_have = |host, id| may_be_lost || cx.owner(|owner| owner.may_hold(host, id));
        let mut hosts = cx.others();
        hosts.retain(|host| !silent.contains(host) && ids.iter().any(|id| may_have(*host, *id)));
        let inform = async |host| {
            let reply = call.send(&cx.cluster, host, None, TIMEOUT).await;
            reply.is_err().then_some(host)
        };
        silent.extend(join_all(hosts.into_iter().map(inform)).await.into_iter().flatten());
        // This reaches silent holders later, and corrects a report that was on its way.
        cx.owner(|owner| owner.outdate(ids));
        // Another host may own a message that is not verified, or was given up meanwhile.
        let is_unconfirmed = |id: &&EntryId| {
            silent.iter().any(|host| may_have(*host, **id))
                || cx.owner(|owner| owner.unverified().contains(id))
                || cx.spool.hold_of(**id).is_some_and(Hold::is_copy)
        };
        ids.iter().filter(is_unconfirmed).count() as u64
    }
}

impl Responder {
    /// Answer `Call::Operated`.
    pub(crate) async fn operated(
        &self,
        owner: HostId,
        [held, released, ended]: [Vec<EntryId>; 3],
    ) -> Result<CallAnswer, String> {
        self.check_not_lost(owner)?;
        released.iter().for_each(|id| self.queue.crashes().release(*id));
        for (ids, held) in [(held, true), (released, false)] {
            for id in ids {
                self.cx.spool.update_copy(id, Some(owner), &[], Hold::Copy { owner, held });
            }
        }
        self.release_ended(owner, ended);
        self.cx.flush().await?;
        Ok(CallAnswer::Done)
    }
}
