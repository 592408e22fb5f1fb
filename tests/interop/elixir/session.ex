defmodule Session do
  @moduledoc "A child for a DynamicSupervisor. It has a twin in test_dynamic_supervisor_elixir.py."
  use GenServer

  def start_supervisor(options) do
    {:ok, pid} = DynamicSupervisor.start_link([strategy: :one_for_one] ++ options)
    Process.unlink(pid)
    pid
  end

  def start_child(supervisor, how, restart) do
    start = {GenServer, :start_link, [Session, how]}
    DynamicSupervisor.start_child(supervisor, %{id: Session, start: start, restart: restart})
  end

  def init(:ok), do: {:ok, nil}
  def init(:ignore), do: :ignore
  def init(reason), do: {:stop, reason}

  def handle_cast(reason, state), do: {:stop, reason, state}
end
