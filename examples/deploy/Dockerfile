FROM python:3.13-slim

# `make wheel` builds it. Your own project would install its requirements here. `srv:` contacts need the extra.
# pip first picks the one wheel that fits this Python and this machine.
COPY dist/*.whl /tmp/dist/
RUN pip download --no-index --no-deps --find-links /tmp/dist --dest /tmp/dist/fit barrel-p2p && pip install --no-cache-dir "$(echo /tmp/dist/fit/*.whl)[dns]" && rm -r /tmp/dist

# Keys and certificates of the node are written to /srv/data. With a cluster secret, nobody misses them later.
WORKDIR /srv
# As in /tmp, any user may write here, and only the owner of a file may replace it.
RUN chmod 1777 /srv
USER 1000:1000
COPY examples/deploy/shop.py .

# The user has no account, and `barrel` commands keep their key in the home directory.
ENV HOME=/srv BARREL_LISTEN_PORT=4433 BARREL_READY_FILE=/tmp/ready
EXPOSE 4433/udp
HEALTHCHECK --interval=5s --start-period=60s CMD test "$(find /tmp/ready -mmin -1)"

# A container can have several addresses, and the name of its node has one. It is the IPv4 address at which the other
# nodes find this one in DNS, or else the first. Without an IPv4 address it is the host name.
# The shell is process 1 while it waits for DNS, so it gets SIGTERM only with a trap. Only `wait` lets a trap run at once.
CMD ["sh", "-c", "trap 'exit 143' TERM; own=$(hostname -i | grep -Eo '([0-9]+[.]){3}[0-9]+'); [ -n \"$BARREL_NAME\" ] || { found=$(mktemp); getent ahostsv4 \"${BARREL_CONTACT_NODES##*@}\" > \"$found\" & wait; ip=$({ cat \"$found\"; rm \"$found\"; echo \"$own\"; } | grep -Fow \"$own\" | head -n 1); }; exec barrel start \"${BARREL_NAME:-shop@${ip:-$(hostname)}}\" --app shop:main"]
