"""Draws the diagrams of the manual: ``python docs/images/diagrams.py``.

Each has its own background, because an image can't know whether its page is light or dark.
"""

from __future__ import annotations

import math
from html import escape
from pathlib import Path

Point = tuple[float, float]
PAPER, INK, GREY, BLUE, GREEN, RED = "#f6f8fb", "#1d2733", "#667385", "#2f5bd3", "#16794f", "#c2362f"
RADIUS = 19


class Diagram:
    def __init__(self, name: str, title: str, height: int) -> None:
        self._name = name
        self._parts = [
            f'<svg xmlns="http://www.w3.org/2000/svg" width="640" height="{height}" viewBox="0 0 640 {height}"'
            ' font-family="Helvetica,Arial,sans-serif" font-size="15" text-anchor="middle" stroke-width="2">',
            f'<title>{escape(title)}</title><rect width="640" height="{height}" rx="10" fill="{PAPER}"/>',
        ]

    def text(self, at: Point, text: str, colour: str = INK) -> None:
        lines = text.split("\n")
        for number, line in enumerate(lines):
            y = at[1] + 5 + 19 * (number - (len(lines) - 1) / 2)
            self._parts.append(f'<text x="{at[0]:.0f}" y="{y:.0f}" fill="{colour}">{escape(line)}</text>')

    def line(self, *points: Point, colour: str = GREY, dashed: bool = False) -> None:
        path = "L".join(f"{x:.0f},{y:.0f}" for x, y in points)
        dashes = ' stroke-dasharray="4,5"' if dashed else ""
        self._parts.append(f'<path d="M{path}" fill="none" stroke="{colour}"{dashes}/>')

    def arrow(self, start: Point, end: Point, colour: str = BLUE, *, gap: float = 0, dashed: bool = False) -> None:
        back = math.atan2(start[1] - end[1], start[0] - end[0])
        tip = step(end, back, gap)
        self.line(start, tip, colour=colour, dashed=dashed)
        self.line(step(tip, back - 0.45, 10), tip, step(tip, back + 0.45, 10), colour=colour)

    def box(self, at: Point, size: Point, text: str, colour: str, *, filled: bool = True, corner: int = 6) -> None:
        self._parts.append(
            f'<rect x="{at[0] - size[0] / 2:.0f}" y="{at[1] - size[1] / 2:.0f}" width="{size[0]}" height="{size[1]}"'
            f' rx="{corner}" fill="{colour if filled else "white"}" stroke="{colour}"/>'
        )
        if text:
            self.text(at, text, "white" if filled else colour)

    def node(self, at: Point, text: str, colour: str, *, filled: bool = True) -> None:
        self.box(at, (2 * RADIUS, 2 * RADIUS), text, colour, filled=filled, corner=RADIUS)

    def save(self) -> None:
        Path(__file__).with_name(f"{self._name}.svg").write_text("\n".join([*self._parts, "</svg>\n"]))


def step(start: Point, angle: float, length: float) -> Point:
    return start[0] + length * math.cos(angle), start[1] + length * math.sin(angle)


def views() -> Diagram:
    picture, centre = Diagram("views", "Active and passive view", 310), (175, 155)
    for number in range(5):
        angle = math.tau * (number / 5 - 0.25)
        neighbour = step(centre, angle, 70)
        picture.line(centre, neighbour, colour=BLUE)
        picture.node(neighbour, "", BLUE)
        for side in (-1, 1):
            picture.node(step(centre, angle + side * math.tau / 20, 128), "", GREY, filled=False)
    picture.node(centre, "you", INK)
    picture.box((490, 60), (220, 32), "active view", BLUE)
    picture.text((490, 107), "About 5 neighbours, each with\nan open QUIC connection")
    picture.box((490, 180), (220, 32), "passive view", GREY, filled=False)
    picture.text((490, 236), "Up to 30 known nodes,\nwithout a connection.\nThey replace lost neighbours.")
    return picture


def connection() -> Diagram:
    picture = Diagram("connection", "From a name to a connection", 300)
    for x, text in (
        (110, "1. Queue\nthe message"),
        (320, "2. Look up\nBob's address"),
        (530, "3. Dial and\nauthenticate"),
    ):
        picture.box((x, 48), (170, 52), text, BLUE, filled=False)
    for x in (197, 407):
        picture.arrow((x, 48), (x + 34, 48))
    picture.line((530, 75), (530, 92), (320, 92), colour=BLUE)
    picture.arrow((320, 92), (320, 116))
    picture.box((320, 200), (390, 160), "", GREY, filled=False)
    picture.text((320, 138), "one QUIC connection", GREY)
    for x, name in ((70, "Alice"), (570, "Bob")):
        picture.box((x, 200), (90, 160), name, INK)
    for y, text, colour in (
        (184, "4. Messages and calls", BLUE),
        (224, "Heartbeats", GREEN),
        (264, "Byte streams", GREEN),
    ):
        picture.text((320, y - 14), text)
        for x in (134, 506):
            picture.arrow((320, y), (x, y), colour)
    return picture


def handshake() -> Diagram:
    picture = Diagram("handshake", "The handshake", 360)
    for x, name in ((70, "alice"), (570, "bob")):
        picture.line((x, 40), (x, 340))
        picture.box((x, 34), (90, 32), name, INK)
    steps = [
        ("1. Encrypt: QUIC with TLS 1.3", BLUE),
        ("2. Exchange names and public keys, and check the pins", BLUE),
        ("3. Sign the whole exchange with the Ed25519 key", BLUE),
        ("4. Prove the cookie, and then pin a new key", BLUE),
        ("Messages, calls and streams", GREEN),
    ]
    for number, (text, colour) in enumerate(steps):
        y = 96 + 56 * number
        picture.text((320, y - 16), text)
        for x in (74, 566):
            picture.arrow((320, y), (x, y), colour)
    return picture


def broadcast() -> Diagram:
    picture = Diagram("broadcast", "A broadcast tree and its repair", 310)
    places = {"A": (160, 75), "B": (95, 145), "C": (225, 145), "D": (50, 225), "E": (140, 225), "F": (250, 225)}
    for left, title, tree, spare, dead in (
        (0, "A broadcasts along the tree", "AB AC BD BE CF", "BC DE EF", ""),
        (325, "C dies, so F asks E instead", "AB BD BE EF", "DE", "C"),
    ):
        at = {name: (left + x, y) for name, (x, y) in places.items()}
        picture.text((left + 160, 28), title)
        for link in spare.split():
            picture.line(at[link[0]], at[link[1]], dashed=True)
        for link in tree.split():
            picture.arrow(at[link[0]], at[link[1]], GREEN if link == "EF" else BLUE, gap=RADIUS + 3)
        for name, place in at.items():
            picture.node(place, name, RED if name == dead else BLUE, filled=name != dead)
    picture.arrow((110, 282), (155, 282))
    picture.text((235, 282), "the whole message")
    picture.line((370, 282), (415, 282), dashed=True)
    picture.text((462, 282), "only its id")
    return picture


def replication() -> Diagram:
    picture = Diagram("replication", "How a name reaches all nodes", 290)
    for x, name in ((85, "Alice"), (320, "Bob"), (555, "Carol")):
        picture.box((x, 110), (120, 52), f"{name}\nmail: on Alice", BLUE)
    picture.text((85, 154), "1. write")
    for x in (147, 382):
        picture.text((x + 55, 94), "2. broadcast")
        picture.arrow((x, 110), (x + 109, 110))
    picture.text((320, 28), "3. call over a direct connection")
    picture.line((555, 82), (555, 44), (85, 44), colour=GREEN)
    picture.arrow((85, 44), (85, 80), GREEN)
    picture.box((320, 244), (140, 52), "Dave\nmail: unknown", GREY, filled=False)
    for y in (140, 214):
        picture.arrow((320, 177), (320, y), GREY, dashed=True)
    picture.text((440, 177), "4. anti-entropy: compare\ncopies when Dave returns")
    return picture


def entity_call() -> Diagram:
    picture = Diagram("entity-call", "From a call to its owner and replicas", 290)
    for x, title in ((85, "any node"), (330, "owner of the key"), (560, "replicas")):
        picture.text((x, 28), title, GREY)
    picture.box((85, 150), (130, 80), 'Cart.ref("ann")\n.add("tea")', INK)
    picture.box((330, 150), (120, 80), "Ann's cart\non host B", BLUE)
    picture.text((210, 117), "1. call")
    picture.arrow((152, 133), (266, 133))
    picture.text((210, 184), "4. reply")
    picture.arrow((268, 167), (154, 167), GREEN)
    picture.text((430, 88), "2. save")
    for y, host, is_done in ((80, "A", True), (150, "B", True), (220, "C", False)):
        picture.arrow((392, 150), (500, y), BLUE if is_done else GREY, dashed=not is_done)
        text = f"disk of {host}\n{'3. flushed' if is_done else 'slow or down'}"
        picture.box((560, y), (112, 50), text, GREEN if is_done else GREY, filled=is_done)
    picture.text((260, 255), "The save returns when a majority has flushed it.")
    return picture


def failover() -> Diagram:
    picture = Diagram("failover", "A failover over time", 280)
    for x, event in ((220, "B is killed"), (370, "the others notice")):
        picture.text((x, 26), event)
        picture.line((x, 42), (x, 240), dashed=True)
    for y, name in ((80, "host B"), (140, "host A"), (200, "callers")):
        picture.text((42, y), name)
    for y, start, end, text, colour, filled in (
        (80, 80, 220, "runs the cart,\nsaves [tea]", BLUE, True),
        (80, 220, 625, "down", RED, False),
        (140, 370, 505, "reads [tea]\nfrom a majority", BLUE, False),
        (140, 505, 625, "runs the cart\nwith [tea]", BLUE, True),
        (200, 80, 220, "get replies", GREEN, True),
        (200, 220, 505, "calls sent to B raise NodeDown,\nand later calls wait", GREY, False),
        (200, 505, 625, "get replies", GREEN, True),
    ):
        picture.box(((start + end) / 2, y), (end - start - 6, 46), text, colour, filled=filled)
    picture.text((42, 252), "time", GREY)
    picture.arrow((82, 252), (622, 252), GREY)
    return picture


if __name__ == "__main__":
    for draw in (views, connection, handshake, broadcast, replication, entity_call, failover):
        draw().save()
