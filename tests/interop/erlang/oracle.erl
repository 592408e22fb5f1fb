%% Takes the steps of a script with OTP. tests/interop/oracle/steps.py has a twin of each function.
%% The process `stage` reads requests from stdin, and writes its answers to stdout.
-module(oracle).
-compile([export_all, nowarn_export_all, nowarn_deprecated_function]).

-define(CLEANUP_MS, 2).
-define(NOISE_MS, 2000).

main() ->
    register(stage, self()),
    {ok, Pg} = pg:start(pg),
    %% In Python, a join lets no other process run.
    sys:replace_state(Pg, fun(State) -> process_flag(priority, high), State end),
    stage(open_port({fd, 0, 1}, [{packet, 4}, binary, eof])).

stage(Port) ->
    receive
        {Port, {data, Step}} ->
            port_command(Port, term_to_binary(attempt(binary_to_term(Step)))),
            stage(Port);
        {Port, eof} ->
            halt()
    end.

log(Kind, What) ->
    stage ! {Kind, self(), What},
    ok.

bind(Label, Value) ->
    put(Label, Value),
    log(bound, {Label, Value}),
    Value.

events() ->
    receive Event when tuple_size(Event) > 2 -> [Event | events()]
    after 0 -> [{busy} || Pid <- processes(), is_sleeping(Pid)]
    end.

is_sleeping(Pid) -> process_info(Pid, current_function) == {current_function, {timer, sleep, 1}}.

wait_until_idle() ->
    erlang:yield(),
    statistics(run_queue) == 0 orelse wait_until_idle().

%% Other schedules show which outcomes are races. The pace has the chance of a pause for each role.
dawdle(Role) ->
    {Actor, Others} = persistent_term:get(pace, {0, 0}),
    Chance = case Role of actor -> Actor; other -> Others end,
    rand:uniform() < Chance andalso timer:sleep(rand:uniform(6)).

%% --- processes -------------------------------------------------------------------------------------------------------

puppet(Label, _IsTidy) ->
    bind(Label, self()),
    puppet().

puppet() ->
    receive
        {'$gen_call', From, Request} ->
            log(got, Request),
            dawdle(other),
            gen_server:reply(From, ok);
        {'$gen_cast', Request} ->
            log(got, Request);
        Message ->
            obey(Message)
    end,
    puppet().

orphan(Label, TrapsExits) ->
    process_flag(trap_exit, TrapsExits),
    puppet(Label, false).

obey({burst, Steps, Known}) ->
    maps:foreach(fun erlang:put/2, Known),
    process_flag(priority, high),  % In Python, no other process runs between two steps.
    lists:foreach(fun take_logged/1, lists:enumerate(0, Steps)),
    process_flag(priority, normal),
    log(done, ok);
obey({aside, Steps, Known}) ->
    maps:foreach(fun erlang:put/2, Known),
    lists:foreach(fun attempt/1, Steps);
obey(Message) ->
    dawdle(other),
    log(got, Message).

take_logged({Number, Step}) ->
    log(result, {Number, element(1, Step), attempt(Step)}),
    dawdle(actor).

init({server, Label, _Name, IsTidy, Steps, LastSteps}) ->
    bind(Label, self()),
    dawdle(other),
    log(life, init),
    try lists:member(ignore, [attempt(Step) || Step <- Steps]) of
        true -> ignore;
        false -> {ok, {IsTidy, LastSteps}}
    catch _:Reason ->
        {parent, Parent} = process_info(self(), parent),
        unlink(Parent),  % ALLOWED: a failed init sends its starter no exit signal
        exit(Reason)
    end;
init({supervisor, Label, Strategy, Intensity, AutoShutdown, Children}) ->
    bind(Label, self()),
    Flags = #{strategy => Strategy, intensity => Intensity, period => 3600, auto_shutdown => AutoShutdown},
    {ok, {Flags, [child_spec(Child) || Child <- Children]}};
init({dynamic, Label, Intensity, Restart}) ->
    bind(Label, self()),
    Child = #{id => any, start => {oracle, start_child, []}, restart => Restart},
    {ok, {{simple_one_for_one, Intensity, 3600}, [Child]}}.

handle_call({msg, _, Step, _} = Request, _From, State) ->
    dawdle(other),
    log(got, Request),
    case Step of
        {finish, Reason} -> {stop, Reason, ok, State};
        _ -> {reply, attempt(Step), State}
    end.

handle_cast(Request, State) ->
    case handle_call(Request, none, State) of
        {stop, Reason, _, _} -> {stop, Reason, State};
        _ -> {noreply, State}
    end.

handle_info(Message, State) ->
    obey(Message),
    {noreply, State}.

terminate(Reason, {IsTidy, LastSteps}) ->
    IsTidy andalso timer:sleep(?CLEANUP_MS),
    dawdle(other),
    log(life, {terminate, Reason}),
    lists:foreach(fun attempt/1, LastSteps).

child_spec({Spec, Restart, Shutdown, Significant}) ->
    #{id => element(2, Spec),
      start => {oracle, start_child, [Spec]},
      restart => Restart,
      shutdown => Shutdown,
      significant => Significant}.

%% A restart races with the `terminate` of an orphan that still has the name.
start_child(Spec) ->
    dawdle(other),
    start(link, Spec).

start(How, {puppet, Label, Node, IsTidy}) ->
    %% The starter binds the label too, because the puppet may be killed before it runs.
    case spawn_opt(Node, oracle, puppet, [Label, IsTidy], [How || How /= plain]) of
        {Pid, _} -> {ok, bind(Label, Pid)};
        Pid -> {ok, bind(Label, Pid)}
    end;
start(monitor, Spec) ->  % ALLOWED: start_monitor gives a server no parent
    maybe
        {ok, Pid} ?= start(plain, Spec),
        monitor(process, Pid),
        {ok, Pid}
    end;
start(How, {server, _, Name, _, _, _} = Spec) ->
    Function = map_get(How, #{plain => start, link => start_link}),
    case Name of
        none -> gen_server:Function(oracle, Spec, []);
        {global, _} -> gen_server:Function(Name, oracle, Spec, []);
        _ -> gen_server:Function({local, Name}, oracle, Spec, [])
    end;
start(link, Spec) ->
    supervisor:start_link(oracle, Spec).

make_noise(Listener, End) ->
    case erlang:monotonic_time(millisecond) < End andalso is_process_alive(Listener) of
        true ->
            Listener ! noise,
            erlang:yield(),
            make_noise(Listener, End);
        false ->
            Listener ! music
    end.

flush_noise() ->
    receive Sound when Sound == noise; Sound == music -> flush_noise()
    after 0 -> ok
    end.

%% --- steps -----------------------------------------------------------------------------------------------------------

attempt({quit, Reason}) -> exit(Reason);
attempt({crash}) -> error(crash);
attempt({spawn_and_quit, Label, Node, TrapsExits, Reason}) ->
    spawn_request(resolve(Node), oracle, orphan, [Label, TrapsExits], [link]),
    exit(Reason);
attempt({tell, Pid, Message}) ->
    Pid ! Message,
    ok;
attempt(Step) ->
    try take(resolve(Step)) of
        {ok, Value} -> Value;
        Value -> Value
    catch
        _:{Reason, {Module, _, _}} when Module == gen_server; Module == sys -> {error, Reason};
        _:Reason -> {error, Reason}
    end.

resolve({'$', Label}) ->
    case get(Label) of
        undefined -> throw(unbound);
        Value -> Value
    end;
resolve(Term) when is_tuple(Term) -> list_to_tuple(resolve(tuple_to_list(Term)));
resolve(Term) when is_list(Term) -> [resolve(Part) || Part <- Term];
resolve(Term) -> Term.

message(What, Size) -> {msg, self(), What, <<0:Size/unit:8>>}.

ok(_) -> ok.

take({echo, Value}) -> Value;
take({sleep, Ms}) -> timer:sleep(Ms);

take({link, Pid}) ->
    try ok(link(Pid))
    catch error:noproc -> ok(exit(self(), noproc))  % ALLOWED: a signal in place of the exception
    end;
take({unlink, Pid}) -> ok(unlink(Pid));
take({exit, Pid, Reason}) -> ok(exit(Pid, Reason));
take({is_alive, Pid}) -> is_process_alive(Pid);
take({trap_exit, IsOn}) -> process_flag(trap_exit, IsOn);
take({monitor, Label, To}) -> bind(Label, monitor(process, To));
take({demonitor, Ref, Flush}) -> ok(demonitor(Ref, [flush || Flush]));
take({alias, Label, Reply}) -> bind(Label, alias([reply || Reply]));
take({unalias, Ref}) -> unalias(Ref);
take({kill_and_wait, Pid}) ->
    Ref = monitor(process, Pid),
    exit(Pid, kill),
    receive {'DOWN', Ref, _, _, Reason} -> Reason end;
take({send, {global, Name}, What, Size}) -> take({send, global:whereis_name(Name), What, Size});
take({send, To, What, Size}) -> ok(To ! message(What, Size));
take({monitor_node, Node}) -> ok(monitor_node(Node, true));
take({disconnect, Node}) ->
    disconnect_node(Node),
    timer:sleep(20),
    net_adm:ping(Node),
    ok(global:sync());

take({register, {global, Name}, Pid}) -> global:register_name(Name, Pid) == yes;
take({register, Name, Pid}) -> ok(register(Name, Pid));
take({unregister, {global, Name}}) -> ok(global:unregister_name(Name));
take({unregister, Name}) -> ok(unregister(Name));
take({whereis, {global, Name}}) -> global:whereis_name(Name);
take({whereis, Name}) -> whereis(Name);
take({Step, Lock, all}) when Step == set_lock; Step == del_lock -> take({Step, Lock, [node() | nodes()]});
take({set_lock, Lock, Nodes}) -> global:del_lock(Lock, Nodes) andalso global:set_lock(Lock, Nodes, 0);
take({del_lock, Lock, Nodes}) -> ok(global:del_lock(Lock, Nodes));
take({trans, Lock}) ->
    case take({set_lock, Lock, all}) of
        true -> global:trans(Lock, fun() -> ran end);
        false -> aborted
    end;
take({join, Group}) -> pg:join(Group, self());
take({leave, Group}) -> pg:leave(Group, self()) == ok;
take({pg_monitor, Label, Group}) -> bind(Label, element(1, pg:monitor(Group)));
take({pg_demonitor, Ref}) -> ok(pg:demonitor(Ref));
take({send_after, Label, Ms, To}) -> ok(bind(Label, erlang:send_after(Ms, To, {timer, Label})));
take({cancel_timer, Timer}) -> is_integer(erlang:cancel_timer(Timer));
take({receive_beside_noise, Ms}) ->
    Noise = spawn(oracle, make_noise, [self(), erlang:monotonic_time(millisecond) + ?NOISE_MS]),
    Result = receive music -> music after Ms -> timeout end,
    take({kill_and_wait, Noise}),
    flush_noise(),
    Result;

take({cast, To, Step, Size}) -> gen_server:cast(To, message(Step, Size));
take({call, To, Step, Size}) -> gen_server:call(To, message(Step, Size));
take({impatient, To, Step}) ->
    try ok(gen_server:call(To, message(Step, 0), 1))
    catch exit:_ -> ok
    end;
take({stop, To, Reason}) ->
    gen_server:stop(To, Reason, 5000),
    stopped;
take({stop_self}) -> gen_server:stop(self());
take({bad_request, Kind, To}) ->
    try bad_request(Kind, To) of
        {error, _} -> failed;
        _ -> ok
    catch _:_ -> failed
    end;
take({rpc, Node, Step}) ->
    try erpc:call(Node, oracle, attempt, [Step], 5000)
    catch
        exit:{_, Reason} -> {error, Reason};
        error:{exception, Reason, _} -> {error, Reason}
    end;

take({start, How, Spec}) ->
    case start(How, Spec) of
        {ok, Pid} -> bind(element(2, Spec), Pid);
        ignore -> {error, ignore};
        Error -> Error
    end;
take({which_children, Supervisor}) ->
    [{Id, is_pid(Pid) orelse Pid} || {Id, Pid, _, _} <- supervisor:which_children(Supervisor)];
take({start_child, Supervisor, Child}) ->
    case supervisor:start_child(Supervisor, child_spec(Child)) of
        {error, {Reason, Record}} when element(1, Record) == child -> {error, Reason};  % ALLOWED: no specification
        Result -> Result
    end;
take({start_dynamic, Supervisor, Spec, _Restart}) -> supervisor:start_child(Supervisor, [Spec]);
take({child, Function, Supervisor, Id}) -> supervisor:Function(Supervisor, Id);

%% Only the stage takes these steps.
take({pace, Pace}) -> persistent_term:put(pace, Pace);
take({look, Peer, Names, Groups}) ->
    wait_until_idle(),
    attempt({rpc, Peer, {echo, ok}}),
    wait_until_idle(),
    {events(), [take({whereis, Name}) || Name <- Names] ++ [pg:get_members(Group) || Group <- Groups]}.

bad_request(state, To) -> sys:replace_state(To, fun(_) -> error(bug) end);
bad_request(stop, To) -> gen_server:stop(To, normal, soon);
bad_request(child, To) -> supervisor:start_child(To, #{}).
