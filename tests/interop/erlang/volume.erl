%% Floods of numbered messages. The shell's interpreter would need many seconds for them.
-module(volume).
-export([flood/2, sink/2]).

flood(To, Count) -> flood(To, 0, Count).

flood(_To, Count, Count) -> ok;
flood(To, N, Count) -> To ! {N, payload}, flood(To, N + 1, Count).

%% Reports ok after Count messages in order, or the first one that is out of order.
sink(ReportTo, Count) -> ReportTo ! {sink, take(0, Count)}.

take(Count, Count) -> ok;
take(N, Count) ->
    receive
        {N, _} -> take(N + 1, Count);
        Other -> {N, Other}
    end.
