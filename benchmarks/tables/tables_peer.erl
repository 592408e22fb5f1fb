%% One of three Erlang nodes under measurement: Mnesia's dirty operations stand for maps, and pg for the registry.
%%
%% peer.py explains the commands, and does the same works in the same way; change both or neither.
-module(tables_peer).
-export([main/0]).
-export([serve/1, ping/2, median_delay/2, read/2, until/1, range/2, name/1]).  % for library_peer.erl

-define(POLL_MS, 2).
-define(PAUSE_MS, 5).
-define(READS, 20).

main() ->
    {ok, _} = pg:start(pg),
    ok = mnesia:start(),
    serve(fun work/2).

serve(Work) ->
    io:format("ready~n"),
    loop(Work).

loop(Work) ->
    case io:get_line("") of
        Line when Line == eof; Line == "stop\n" ->
            halt();
        Line ->
            [Command | Arguments] = string:lexemes(Line, " \n"),
            Result = Work(list_to_atom(Command), [list_to_integer(Word) || Word <- Arguments]),
            io:format("result ~w~n", [if is_number(Result) -> Result; true -> 0 end]),
            loop(Work)
    end.

work(join, []) ->
    [Contact] = init:get_plain_arguments(),
    {ok, [_]} = mnesia:change_config(extra_db_nodes, [list_to_atom(Contact)]);
work(open, [Number, Persist]) ->
    Table = list_to_atom("table" ++ integer_to_list(Number)),
    put(table, Table),
    mnesia:change_table_copy_type(schema, node(), disc_copies),
    Type = case Persist of 0 -> ram_copies; 1 -> disc_copies end,
    {atomic, ok} =
        case lists:member(Table, mnesia:system_info(tables)) of
            true -> mnesia:add_table_copy(Table, node(), Type);
            false -> mnesia:create_table(Table, [{Type, [node()]}])
        end;
work(load, Arguments) ->
    work(put, Arguments);
work(put, [First, Count]) ->
    {Table, Value} = {get(table), binary:copy(<<"v">>, 64)},
    lists:foreach(fun(Key) -> ok = mnesia:dirty_write({Table, Key, Value}) end, range(First, Count));
work(has, [Count]) ->
    until(fun() -> mnesia:table_info(get(table), size) >= Count end);
work(get, [Count]) ->
    Table = get(table),
    read(fun(Key) -> [_] = mnesia:dirty_read(Table, Key) end, range(0, Count));
work(ping, [Count]) ->
    ping(fun(Key, Now) -> mnesia:dirty_write({get(table), Key, Now}) end, Count);
work(subscribe, []) ->
    {ok, _} = mnesia:subscribe({table, get(table), simple});
work(listen, [Count]) ->
    median_delay(fun(Key) -> receive {mnesia_table_event, {write, {_, Key, Written}, _}} -> Written end end, Count);
work(register, [First, Count]) ->
    Idle = fun() -> receive stop -> ok end end,
    lists:foreach(fun(Number) -> ok = pg:join(name(Number), spawn(Idle)) end, range(First, Count));
work(finds, [First, Count]) ->
    [until(fun() -> pg:get_members(name(Number)) /= [] end) || Number <- lists:seq(First + Count - 1, First, -100)];
work(lookup, [First, Count]) ->
    read(fun pg:get_members/1, [name(Number) || Number <- range(First, Count)]).

ping(Write, Count) ->
    lists:foreach(fun(Key) -> timer:sleep(?PAUSE_MS), Write(Key, os:system_time(nanosecond)) end, range(0, Count)).

median_delay(Await, Count) ->
    Delays = [begin Written = Await(Key), (os:system_time(nanosecond) - Written) / 1000 end || Key <- range(0, Count)],
    lists:nth(Count div 2 + 1, lists:sort(Delays)).

read(Read, Keys) ->
    lists:foreach(fun(_) -> lists:foreach(Read, Keys) end, range(0, ?READS)).

until(Holds) ->
    Holds() orelse begin timer:sleep(?POLL_MS), until(Holds) end.

range(First, Count) ->
    lists:seq(First, First + Count - 1).

name(Number) ->
    <<"user:", (integer_to_binary(Number))/binary>>.
