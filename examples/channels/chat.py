"""A chat on Django Channels without Redis: ``uvicorn chat:application --workers 3``."""

from pathlib import Path

from channels.generic.websocket import AsyncJsonWebsocketConsumer
from channels.routing import ProtocolTypeRouter, URLRouter
from channels.security.websocket import AllowedHostsOriginValidator, WebsocketDenier
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.http import HttpResponse
from django.urls import re_path

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["localhost", "127.0.0.1"],
    CHANNEL_LAYERS={
        "default": {
            "BACKEND": "barrel_p2p.contrib.channels.ChannelLayer",
            "CONFIG": {"name": "web-{slot}@127.0.0.1", "slots": 8},
        }
    },
)


class Chat(AsyncJsonWebsocketConsumer):
    async def connect(self):
        self.room = self.scope["url_route"]["kwargs"]["room"]
        await self.channel_layer.group_add(self.room, self.channel_name)
        await self.accept()

    async def disconnect(self, code):
        await self.channel_layer.group_discard(self.room, self.channel_name)

    async def receive_json(self, text):
        await self.channel_layer.group_send(self.room, {"type": "chat.line", "text": text})

    async def chat_line(self, event):
        await self.send_json(event["text"])


page = Path(__file__).with_name("chat.html").read_text()
ROOM = r"^(?P<room>[-a-zA-Z0-9_]{1,99})$"  # what Channels allows as the name of a group
urlpatterns = [re_path(ROOM, lambda request, room: HttpResponse(page))]
routes = URLRouter([re_path(ROOM, Chat.as_asgi()), re_path("", WebsocketDenier.as_asgi())])
sockets = AllowedHostsOriginValidator(routes)
application = ProtocolTypeRouter({"http": get_asgi_application(), "websocket": sockets})
