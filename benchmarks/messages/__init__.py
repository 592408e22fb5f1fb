"""Messages and calls beside Erlang/OTP, brokers and other Python libraries."""
