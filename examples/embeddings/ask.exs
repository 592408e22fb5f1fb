# Calls the pool through the front: elixir --name shop@127.0.0.1 ask.exs
Node.set_cookie(String.to_atom(System.fetch_env!("BARREL_COOKIE")))
vector = :erpc.call(:"front@127.0.0.1", :barrel_p2p_pool, :call, ["embeddings", {:embed, "green tea"}])
IO.puts("Elixir has got a vector of #{length(vector)} numbers")
