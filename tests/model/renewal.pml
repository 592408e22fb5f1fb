/* The renewal of a claim whose epoch is below the floor, on three replicas. See storage/embedded/register.py.
 *
 * The key has no state, and its row was collected. The old claim reads, asks for a new epoch, and appends a line. A
 * rival may take the key at any time, and append a line too. A state is the set of its lines. Requests are lost, a
 * round may begin again after any answer, and another sweep may raise the floor.
 *
 * - No line is lost: a write that is granted has all lines that were granted before.
 * - Only a rival makes the old claim stale.
 * - The old claim doesn't write if a take has returned before its renewal began, unless the floor has passed that take.
 *
 * Left out: changes of the voters and the write-back of a take (roster.pml), and the deletion of rows (collection.pml).
 *
 * Deliberate faults:
 *   FEARS_OWN       the claim's own promise makes it stale
 *   FEARS_FLOOR     a new floor makes it stale
 *   SHARES_EPOCH    a promise that may be its own counts as a grant
 *   NO_READ         it asks for a promise without reading first
 *   IGNORES_WRITE   it doesn't look at the versions that come with the promises
 */

#define N 3
#define OLD_LINE 1
#define RIVAL_LINE 2
#define MAX_REPEATS 2
#define has(set, r) (((set) >> (r)) & 1)
#define is_majority(set) (has(set, 0) + has(set, 1) + has(set, 2) >= 2)
#define promise_of(r) (promise[r] > 0 -> promise[r] : floor)
#define max(a, b) (a > b -> a : b)
#define any_replica(r) if :: r = 0 :: r = 1 :: r = 2 fi

byte promise[N]; /* 0: the replica has no row */
byte version[N]; /* the epoch of the write */
byte lines[N];
byte floor = 2;
byte told;       /* the lines of the writes that were granted */
bool has_rival;
byte taken;      /* the epoch of the rival, once its take has returned */

inline append(epoch, state) {
    granted = 0;
    do
    :: atomic {
            !is_majority(granted) ->
            any_replica(r);
            if
            :: epoch >= promise_of(r) -> promise[r] = epoch; version[r] = epoch; lines[r] = state; granted = granted | 1 << r
            :: else
            fi;
            r = 0;
            if
            :: is_majority(granted) -> assert((told & state) == told || (told & state) == state); told = told | state; break
            :: else
            fi
        }
    od
}

#ifdef FEARS_OWN
#define may_be_own(r) false
#else
#define may_be_own(r) (is_repeated && promise_of(r) == epoch)
#endif

#ifdef FEARS_FLOOR
#define is_floor(r) false
#else
#define is_floor(r) (version[r] == 0 && promise_of(r) <= floor)
#endif

active proctype old_claim() {
    byte r, granted, epoch, highest, repeats, replaced_by;
    bool is_repeated, has_seen_write;
    replaced_by = taken;
#ifndef NO_READ
    do
    :: atomic {
            !is_majority(granted) ->
            any_replica(r);
            granted = granted | 1 << r;
            highest = max(highest, promise_of(r));
            has_seen_write = has_seen_write || version[r] > 0;
            r = 0
        }
    :: is_majority(granted) -> break
    od;
#endif
    atomic {
        if
        :: highest > floor || has_seen_write -> goto stale
        :: else -> epoch = floor + 1; granted = 0; highest = 0
        fi
    }
    do
    :: atomic { /* A step of the roster or a new connection repeats the request. */
            !is_majority(granted) && repeats < MAX_REPEATS ->
            repeats++; is_repeated = true; granted = 0; has_seen_write = false
        }
    :: atomic {
            !is_majority(granted) ->
            any_replica(r);
            if
            :: has(granted, r)
            :: !has(granted, r) && epoch > promise_of(r) ->
                promise[r] = epoch; granted = granted | 1 << r; has_seen_write = has_seen_write || version[r] > 0
#ifdef SHARES_EPOCH
            :: !has(granted, r) && may_be_own(r) ->
                granted = granted | 1 << r; has_seen_write = has_seen_write || version[r] > 0
#endif
            :: !has(granted, r) && epoch <= promise_of(r) ->
                if
                :: may_be_own(r) || is_floor(r) ->
                    epoch = max(epoch, floor) + 1; granted = 0; is_repeated = false; has_seen_write = false
                :: else -> goto stale
                fi
            fi;
            r = 0
        }
    :: is_majority(granted) -> break
    od;
#ifndef IGNORES_WRITE
    if
    :: has_seen_write -> goto stale
    :: else
    fi;
#endif
    assert(replaced_by <= floor);
    append(epoch, OLD_LINE);
    goto done;
stale:
    assert(has_rival);
done:
    skip
}

/* Its epoch is above the promise of any replica, which it has read or been told in a refusal. */
active proctype rival() {
    byte r, granted, epoch, newest, state;
    atomic { has_rival = true; any_replica(r); epoch = promise_of(r) + 1; r = 0 }
    do
    :: atomic {
            !is_majority(granted) ->
            any_replica(r);
            epoch > promise_of(r);
            promise[r] = epoch;
            granted = granted | 1 << r;
            if
            :: version[r] > newest -> newest = version[r]; state = lines[r]
            :: else
            fi;
            r = 0
        }
    :: is_majority(granted) -> break
    od;
    atomic { taken = epoch; state = state | RIVAL_LINE }
    append(epoch, state)
}

active proctype sweep() {
    if
    :: floor = 3
    :: floor = 4
    fi
}
