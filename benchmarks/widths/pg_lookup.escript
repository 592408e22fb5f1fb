#!/usr/bin/env escript
%% Prints the seconds that pg:get_members/1 takes among N groups with one member each.
-module(pg_lookup).
-mode(compile).
-export([main/1]).

main([Text]) ->
    {ok, _} = pg:start_link(),
    Count = list_to_integer(Text),
    Names = [<<"user:", (integer_to_binary(N))/binary>> || N <- lists:seq(1, Count)],
    [pg:join(Name, spawn(fun() -> receive stop -> ok end end)) || Name <- Names],
    Rounds = 100000 div Count,
    Read = fun(_) -> lists:foreach(fun(Name) -> [_] = pg:get_members(Name) end, Names) end,
    {Microseconds, ok} = timer:tc(fun() -> lists:foreach(Read, lists:seq(1, Rounds)) end),
    io:format("~p~n", [Microseconds / 1.0e6 / (Rounds * Count)]).
