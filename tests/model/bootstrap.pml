/* The bootstrap (storage/embedded/bootstrap.py): once a state is saved, no second roster is bootstrapped.
 *
 * Three hosts have node 0 as their contact. Any of them may lose its disk, except the last one with the states. A node
 * may drop out of its cluster at any time, and merges again by dialling the contact. News spreads within a cluster, at
 * any pace. Answers to inquiries may be outdated when they are used.
 *
 * With AUTO_INIT, it is assumed that the wait outlasts the dial of a member with the states; SLOW_DIALS shows that the
 * rule needs that. Without it, nothing is assumed about time, and an operator runs init once. Both assume that the
 * nodes which could bootstrap a roster hear of the first save; MISSES_FIRST_SAVE shows that.
 *
 * Left out: several kinds, files of 0.1.0, forget-host, on_partition="serve", liveness, and the majority that keeps
 * two sides of a new cluster from bootstrapping before the first save, which is in first_roster.pml.
 *
 * Faults: NO_WAIT, SLOW_DIALS, KEEPS_WAIT, IGNORES_CONTACT, IGNORES_NOTE, NOTE_TRAVELS_ALONE, INIT_AT_EACH_START,
 * MISSES_FIRST_SAVE. NEVER_SAVES asserts that no run gets as far as a save, so the model is not idle.
 */

#define N 3
#define CONTACT 0
#define bit_of(node) (1 << (node))
#define has(set, node) ((set) & bit_of(node))

/* Sets of nodes, as bits. */
byte joined = bit_of(CONTACT);  /* in the cluster of the contact; every other node is alone */
byte holders;                   /* they have the roster */
byte knowing;                   /* they have heard of saved states */
byte noted;                     /* they have the note of init */
byte waited;                    /* their wait for the members has ended */
byte answered[N];               /* who has answered the inquiry of a node */
bool is_saved;
bool has_run_init;

#define me _pid
#define members (has(joined, me) -> joined : bit_of(me))

#ifdef IGNORES_CONTACT
#define has_contact true
#else
#define has_contact has(joined, me)
#endif

#if defined(AUTO_INIT) && !defined(NO_WAIT)
#define is_allowed has(waited, me)
#elif defined(AUTO_INIT) || defined(IGNORES_NOTE)
#define is_allowed true
#else
#define is_allowed has(noted, me)
#endif

#ifdef SLOW_DIALS
#define members_have_dialled true
#else
#define members_have_dialled (!has(joined, me) || !holders || (holders & joined))
#endif

inline leave() {
    if
    :: me == CONTACT ->
        joined = bit_of(CONTACT);
#ifndef KEEPS_WAIT
        waited = 0
#endif
    :: else -> joined = joined & ~bit_of(me); waited = waited & ~bit_of(me)
    fi
}

inline hear(peer) {
    if :: has(noted, peer) -> noted = noted | bit_of(me) :: else fi;
#ifndef NOTE_TRAVELS_ALONE
    if :: has(knowing, peer) -> knowing = knowing | bit_of(me) :: else fi
#endif
}

inline ask(peer) {
    if :: has(knowing, peer) -> knowing = knowing | bit_of(me) :: else fi;
    answered[me] = answered[me] | bit_of(peer)
}

#define next ((me + 1) % N)
#define previous ((me + 2) % N)
#define is_member(peer) (has(joined, me) && has(joined, peer))

active [N] proctype node() {
    do
    :: d_step { !has(joined, me) ->  /* it dials the contact, and its wait begins anew */
        joined = joined | bit_of(me);
#ifndef KEEPS_WAIT
        waited = waited & ~bit_of(me)
#endif
    }
#ifdef AUTO_INIT
    :: d_step { members_have_dialled -> waited = waited | bit_of(me) }
    /* A holder that drops out while a host waits is a partition, which no wait can cover. */
    :: d_step { me == CONTACT || !has(holders, me) -> leave() }
#else
    :: d_step { leave() }
    :: d_step {
#ifndef INIT_AT_EACH_START
        !has_run_init ->
#endif
        has_run_init = true; noted = noted | bit_of(me)
    }
#endif
    :: d_step { !has(holders, me) || (holders & joined & ~bit_of(me)) ->  /* it returns with an empty disk */
        holders = holders & ~bit_of(me); knowing = knowing & ~bit_of(me); noted = noted & ~bit_of(me);
        waited = waited & ~bit_of(me); answered[me] = 0;
        leave()
    }
    :: d_step { is_member(next) -> hear(next) }
    :: d_step { is_member(previous) -> hear(previous) }
    :: d_step { is_member(next) -> ask(next) }
    :: d_step { is_member(previous) -> ask(previous) }
    :: d_step { has(joined, me) && (holders & joined) ->  /* it enters the roster */
        holders = holders | bit_of(me);
        if :: is_saved -> knowing = knowing | bit_of(me) :: else fi
    }
    :: d_step {
        has_contact && is_allowed && !has(knowing, me) && !(holders & members) &&
        !(members & ~answered[me] & ~bit_of(me)) ->
        assert(!is_saved);
        holders = bit_of(me)  /* a roster without states gives way */
    }
    :: d_step { has(holders, me) && !is_saved ->
#ifdef NEVER_SAVES
        assert(false);
#endif
        is_saved = true;
#ifdef MISSES_FIRST_SAVE
        knowing = holders | members
#else
        knowing = holders | members | noted
#endif
    }
    od
}
