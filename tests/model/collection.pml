/* The collection of the row of one deleted key, on three replicas. See storage/embedded/collection.py.
 *
 * At first the key has a state of epoch 1, whose process was replaced but may write at any time. A second process takes
 * the key and deletes the state, on any majority. A collector runs beside them, and replicas repair each other with
 * answers that may be late. A fourth host has left the roster with the old state, and may take the place of a replica.
 *
 * Once the deletion has returned, no majority may ever show a state. A version is ten times its epoch, plus its number.
 *
 * Deliberate faults:
 *   NO_FLOOR        a replica without a row accepts any epoch
 *   ONLY_MAJORITY   the collector doesn't wait for all replicas
 *   LATE_COPY       a replica takes over an answer from before a collection
 *   KEEPS_ROWS      a host that has missed the sweep keeps its rows
 */

#define N 3
#define TOMBSTONE 21
#define holds_state(v) ((v) != 0 && (v) != TOMBSTONE)
#define newest(a, b) (version[a] > version[b] -> version[a] : version[b])
#define promise_of(r) (has_row[r] -> promise[r] : floor)

bool has_row[N] = true;
byte promise[N] = 1;
byte version[N] = 11;
byte collections[N];
byte floor;
bool is_deleted;
bool is_swept; /* The present step of the roster is a sweep. */

inline merge(r, v, p) {
    if
    :: v > version[r] ->
        version[r] = v;
        promise[r] = (has_row[r] && promise[r] > p -> promise[r] : p);
        has_row[r] = true
    :: else
    fi
}

inline write(r, v, granted) {
    if
    :: v / 10 >= promise_of(r) -> merge(r, v, v / 10); granted++
    :: else
    fi
}

active [N] proctype replaced() {
    byte granted;
    atomic { write(_pid, 12, granted); granted = 0 }
}

active proctype deleter() {
    byte r, granted;
    for (r : 0 .. N - 1) {
        atomic {
            if
            :: promise_of(r) < 2 -> promise[r] = 2; has_row[r] = true; granted++
            :: true
            fi
        }
    }
    granted >= 2;
    granted = 0;
    for (r : 0 .. N - 1) {
        atomic {
            if
            :: write(r, TOMBSTONE, granted)
            :: true
            fi
        }
    }
    granted >= 2;
    is_deleted = true
}

active proctype collector() {
    byte r, confirmed;
    atomic {
        version[0] == TOMBSTONE;
#ifndef NO_FLOOR
        floor = 3;
#endif
        is_swept = true
    }
    for (r : 0 .. N - 1) {
        atomic {
            if
            :: is_swept -> collections[r]++; merge(r, TOMBSTONE, 2); confirmed++
            :: true
            fi
        }
    }
#ifdef ONLY_MAJORITY
    confirmed >= 2;
#else
    confirmed == N;
#endif
    for (r : 0 .. N - 1) {
        atomic {
            if
            :: is_swept && version[r] == TOMBSTONE -> collections[r]++; has_row[r] = false; promise[r] = 0; version[r] = 0
            :: true
            fi
        }
    }
}

/* The last replica asks the second for its row. */
active proctype repair() {
    byte before, v, p;
    before = collections[2];
    atomic { v = version[1]; p = promise[1] }
    atomic {
#ifndef LATE_COPY
        collections[2] == before;
#endif
        merge(2, v, p)
    }
}

/* The host that was away replaces the last replica, and copies from the two others. That step ends the sweep. */
active proctype returning() {
    atomic {
        floor > 0;
        is_swept = false;
        collections[2]++;
#ifdef KEEPS_ROWS
        has_row[2] = true; promise[2] = 1; version[2] = 11;
#else
        has_row[2] = false; promise[2] = 0; version[2] = 0;
#endif
        merge(2, version[0], promise[0]);
        merge(2, version[1], promise[1])
    }
}

active proctype reader() {
    atomic {
        is_deleted;
        assert(!holds_state(newest(0, 1)) && !holds_state(newest(0, 2)) && !holds_state(newest(1, 2)))
    }
}
