%% One of three nodes of the Erlang library barrel_p2p under measurement.
%%
%% peer.py explains the commands, and does the same works in the same way; change both or neither.
-module(library_peer).
-export([main/0]).
-import(tables_peer, [serve/1, ping/2, median_delay/2, read/2, until/1, range/2, name/1]).

main() ->
    {ok, _} = application:ensure_all_started(barrel_p2p),
    serve(fun work/2).

work(join, []) ->
    [Contact] = init:get_plain_arguments(),
    ok = barrel_p2p:join(list_to_atom(Contact));
work(open, [Number, Persist]) ->
    put(table, list_to_atom("table" ++ integer_to_list(Number))),
    {ok, _} = barrel_p2p:new_map(get(table), #{persist => Persist == 1});
work(load, Arguments) ->
    work(put, Arguments);
work(put, [First, Count]) ->
    {Table, Value} = {get(table), value()},
    lists:foreach(fun(Key) -> ok = barrel_p2p:map_put(Table, Key, Value) end, range(First, Count));
work(has, [Count]) ->
    [until(fun() -> barrel_p2p:map_get(get(table), Key) /= not_found end) || Key <- range(0, Count)];
work(get, [Count]) ->
    Table = get(table),
    read(fun(Key) -> {ok, _} = barrel_p2p:map_get(Table, Key) end, range(0, Count));
work(ping, [Count]) ->
    ping(fun(Key, Now) -> barrel_p2p:map_put(get(table), Key, Now) end, Count);
work(subscribe, []) ->
    ok = barrel_p2p:subscribe_map(get(table));
work(listen, [Count]) ->
    median_delay(fun(Key) -> receive {barrel_p2p_map, _, {put, Key, Written}} -> Written end end, Count);
work(register, [First, Count]) ->
    Idle = fun() -> receive stop -> ok end end,
    [ok = barrel_p2p:register_service(name(Number), spawn(Idle), #{}) || Number <- range(First, Count)];
work(finds, [First, Count]) ->
    [until(fun() -> is_found(name(Number)) end) || Number <- lists:seq(First + Count - 1, First, -100)];
work(lookup, [First, Count]) ->
    read(fun barrel_p2p:lookup/1, [name(Number) || Number <- range(First, Count)]);
work(tune_in, []) ->
    ok = barrel_p2p_plumtree:subscribe(self());
work(broadcast, [Count]) ->
    Value = value(),
    lists:foreach(fun(Number) -> barrel_p2p_plumtree:broadcast(bench, {Number, Value}) end, range(0, Count));
work(take, [Count]) ->
    [receive {plumtree_broadcast, {bench, _}} -> ok end || _ <- range(0, Count)].

is_found(Name) ->
    case barrel_p2p:lookup(Name) of {ok, [_ | _]} -> true; _ -> false end.

value() ->
    binary:copy(<<"v">>, 64).
