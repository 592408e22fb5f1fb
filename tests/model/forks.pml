/* Collections on both sides of a fork, and the merge afterwards. See storage/embedded/roster/forks.py.
 *
 * The roster NEW has replaced OLD, and has inherited two keys. Each side is one disk here, since collection.pml covers
 * its replicas. A side may delete the inherited keys, save and delete a key of its own, and collect at any time.
 * With SERVE both sides run, and NEW awaits OLD. Without it an operator has forgotten OLD, which does nothing.
 *
 * After the merge, a key has a state exactly if it was saved and nobody has deleted it.
 *
 * Deliberate faults:
 *   DONATES_ALL    a donor that has missed a collection keeps its rows
 *   DROPS_OWN      it also sets aside what its own roster has written
 *   NEVER_YIELDS   NEW wins the merge although OLD has collected
 *   NO_WAIT        NEW collects the tombstones of inherited keys while it awaits OLD
 *   BLAMES_OLD     an awaited host sets its rows aside
 */

#define OLD 0
#define NEW 1
#define KEYS 4
#define is_inherited(k) (k < 2)
#define at(s, k) ((s) * KEYS + (k))
/* The greater row wins a merge. */
#define NONE 0
#define STATE 1
#define TOMBSTONE 2
#ifdef SERVE
#define awaits true
#else
#define awaits false
#endif
#ifdef NO_WAIT
#define is_kept(s, k) false
#else
#define is_kept(s, k) (s == NEW && awaits && is_inherited(k))
#endif

byte row[2 * KEYS];
bit writer[2 * KEYS];
bool has_swept[2];
bool exists[KEYS];
bool is_merged;

proctype key(bit side; byte k) {
    do
    :: atomic {
        !is_merged && k == 2 + side && !exists[k] ->
        row[at(side, k)] = STATE; writer[at(side, k)] = side; exists[k] = true
    }
    :: atomic {
        !is_merged && row[at(side, k)] == STATE ->
        row[at(side, k)] = TOMBSTONE; writer[at(side, k)] = side; exists[k] = false
    }
    :: atomic {
        !is_merged && row[at(side, k)] == TOMBSTONE && !is_kept(side, k) ->
        row[at(side, k)] = NONE; has_swept[side] = true
    }
    od
}

init {
    byte k, merged;
    bit donor = OLD;
    bool has_missed, is_own;
    atomic {
        for (k : 0 .. KEYS - 1) {
            exists[k] = is_inherited(k);
            row[at(OLD, k)] = exists[k];
            row[at(NEW, k)] = exists[k];
            run key(NEW, k);
#ifdef SERVE
            run key(OLD, k);
#endif
        }
    }
    atomic {
        is_merged = true;
#ifndef NEVER_YIELDS
        donor = (awaits && has_swept[OLD] -> NEW : OLD);
#endif
#ifndef DONATES_ALL
        has_missed = has_swept[1 - donor];
#endif
#ifndef BLAMES_OLD
        has_missed = has_missed && !(donor == OLD && awaits);
#endif
        for (k : 0 .. KEYS - 1) {
#ifndef DROPS_OWN
            is_own = writer[at(donor, k)] == NEW;
#endif
            merged = (has_missed && !is_own -> NONE : row[at(donor, k)]);
            merged = (merged > row[at(1 - donor, k)] -> merged : row[at(1 - donor, k)]);
            assert((merged == STATE) == exists[k])
        }
    }
}
