from django.contrib import admin
from django.urls import path

from .models import Customer, Order, Tag

admin.site.register([Customer, Tag])
admin.site.register(
    Order,
    date_hierarchy="placed",
    list_display=["id", "customer", "total"],
    list_filter=["is_paid", "quantity", "tags"],
    search_fields=["customer__name", "note", "quantity"],
)
urlpatterns = [path("admin/", admin.site.urls)]
