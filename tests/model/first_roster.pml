/* The first roster (storage/embedded/bootstrap.py, roster/met.py): a partition of a new cluster leaves one history.
 *
 * N hosts have all met, and none has a roster. Any link may be cut at any time, and the host at either end may then
 * stop counting the other one as living. A host bootstraps a roster if a majority has answered it, and no living host
 * is known to have a roster. Both may be outdated. Other hosts take the roster over unless they have one. The creator
 * saves only after a majority has told it that they have its roster.
 *
 * bootstrap.pml covers the time after the first save. Left out: hosts that have not met, restarts, links that heal, the
 * turn by name, which only makes a second roster rare, and the meeting of two rosters, see internals/roster.md.
 *
 * Faults: FORGETS_LOST, NO_CONFIRMATION, HALF_IS_ENOUGH (with N=2). NEVER_SAVES asserts that no run gets as far as a
 * save after a cut, so the model is not idle.
 */

#ifndef N
#define N 3
#endif
#define NONE 255
#define ALL ((1 << N) - 1)
#define bit_of(node) (1 << (node))
#define has(set, node) ((set) & bit_of(node))
#define size(set) (((set) & 1) + ((set) >> 1 & 1) + ((set) >> 2 & 1))

byte roster[N] = NONE;  /* the creator of the roster that a host has */
byte saver = NONE;      /* the creator of the roster under which a state is saved */

/* Sets of hosts, as bits. */
byte lost[N];      /* a host hears nothing from these any more */
byte answered[N];  /* they have told a host that they have no roster */
byte informed[N];  /* they have told a creator that they have its roster */

#define me _pid

#ifdef FORGETS_LOST
#define met (ALL & ~lost[me])
#else
#define met ALL
#endif

#ifdef HALF_IS_ENOUGH
#define is_majority(set) (2 * size((set) | bit_of(me)) >= size(met))
#else
#define is_majority(set) (2 * size((set) | bit_of(me)) > size(met))
#endif

#ifdef NO_CONFIRMATION
#define is_confirmed true
#else
#define is_confirmed is_majority(informed[me])
#endif

inline hear(peer) {
    if
    :: roster[me] == NONE && roster[peer] == NONE -> answered[me] = answered[me] | bit_of(peer)
    :: roster[me] == NONE && roster[peer] != NONE -> roster[me] = roster[peer]; answered[me] = 0
    :: roster[me] == me && roster[peer] == me -> informed[me] = informed[me] | bit_of(peer)
    :: else
    fi
}

inline lose(peer) {
    lost[me] = lost[me] | bit_of(peer);
    answered[me] = answered[me] & ~bit_of(peer)
}

#define next ((me + 1) % N)
#define previous ((me + N - 1) % N)

active [N] proctype host() {
    do
    :: d_step { !has(lost[me], next) -> hear(next) }
    :: d_step { !has(lost[me], previous) -> hear(previous) }
    :: d_step { lose(next) }
    :: d_step { lose(previous) }
    :: d_step {
        roster[me] == NONE && (answered[me] | lost[me] | bit_of(me)) == ALL && is_majority(answered[me]) ->
        roster[me] = me;
        answered[me] = 0
    }
    :: d_step { roster[me] == me && is_confirmed ->
#ifdef NEVER_SAVES
        assert(!lost[me]);
#endif
        assert(saver == NONE || saver == me);
        saver = me
    }
    od
}
