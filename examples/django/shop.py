"""A Django site whose view calls an entity: ``gunicorn --preload --workers 2 shop:application``."""

from carts import Cart
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

import barrel_p2p

cluster = barrel_p2p.sync.client(contact_nodes=["carts@127.0.0.1"])


@require_POST
def add(request, user, item):
    items = cluster.run(Cart.ref(user).add(item))
    return JsonResponse({"items": items})


urlpatterns = [path("<user>/<item>", add)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["localhost", "127.0.0.1"])
application = get_wsgi_application()
