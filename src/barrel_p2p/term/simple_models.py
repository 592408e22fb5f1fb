"""The plans for pydantic models that have nothing but their fields. They call pydantic's validator directly.

``models.py`` defines how a model travels, and takes each object that is unusual.
"""

from __future__ import annotations

import sys
from typing import Any, Final

from barrel_p2p._native import has_gil, holds_only
from barrel_p2p.term import models
from barrel_p2p.term.models import FIELDS_SET, is_same, plain, unchanged

#: With one of these, a model takes part in its validation, or in the reading of its fields.
_HOOKS: Final = ("model_validate", "__get_pydantic_core_schema__", "__getattribute__")
_TEXTS: Final[set[type]] = {str}


def is_simple(kind: Any) -> bool:
    """Whether a class is a model with nothing but its fields, and no code of the program sees a whole object."""
    if not models.is_model(kind):
        return False
    decorators = kind.__pydantic_decorators__
    own_bases = set(kind.__mro__).difference(sys.modules["pydantic.main"].BaseModel.__mro__)
    return not (
        kind.__pydantic_root_model__
        or kind.model_config.get("extra") == "allow"
        or kind.__pydantic_post_init__  # which also sets private attributes
        or kind.__pydantic_custom_init__
        or decorators.model_validators
        or decorators.root_validators
        or any(hook in vars(base) for base in own_bases for hook in _HOOKS)
    )


class SimpleModel:
    """Splits and makes the objects of one model. Its validator isn't kept, because ``model_rebuild`` replaces it."""

    def __init__(self, kind: Any) -> None:
        models.refuse_imports(kind)
        self._kind = kind
        self._names = tuple(kind.__pydantic_fields__)
        self._all = frozenset(self._names)

    def split_complete(self, model: Any) -> tuple[Any, ...] | None:
        """``models.split`` for an object whose fields were all set."""
        if model.__pydantic_fields_set__ >= self._all:
            return self._checked_parts(model, None) or models.split(True, model)
        return None

    def split_with_defaults(self, model: Any) -> tuple[Any, ...] | None:
        """``models.split`` for any other object."""
        given = model.__pydantic_fields_set__
        if given < self._all and (parts := self._checked_parts(model, given)):
            return *parts, sorted(given)
        return models.split(False, model)

    def _checked_parts(self, model: Any, given: set[str] | None) -> tuple[Any, ...] | None:
        """The fields of a usual object, if validation makes an equal object of them."""
        held = model.__dict__
        if tuple(held) != self._names or model.__pydantic_extra__ or model.__pydantic_private__:
            return None
        parts = tuple(held.values())
        attributes = held
        if not holds_only(parts, unchanged):
            if not has_gil():
                held = models.snapshot(held)
                parts = tuple(held.values())
            parts = plain(parts)
            attributes = plain(held)  # a second copy, because the validator of a field may change its input
        if given is not None:
            attributes = self._without_defaults(attributes.copy(), given)
        validator = self._kind.__pydantic_validator__
        try:
            copy = validator.validate_python(attributes, strict=False, by_alias=False, by_name=True)
            return parts if copy.__dict__ == held else None
        except Exception:  # ``models.dump`` tries another form, or explains the fault
            return None

    def make_complete(self, attributes: dict[str, Any]) -> Any:
        """``models.load`` for all fields."""
        validator = self._kind.__pydantic_validator__
        return validator.validate_python(attributes, strict=False, by_alias=False, by_name=True)

    def make_with_defaults(self, attributes: dict[str, Any]) -> Any:
        """``models.load`` for all fields, and the names of those that were set."""
        names = attributes[FIELDS_SET]
        if not holds_only(names, _TEXTS) or not (given := set(names)) <= self._all:
            return models.load(self._kind, attributes)
        del attributes[FIELDS_SET]
        model = self.make_complete(self._without_defaults(attributes, given))
        object.__setattr__(model, FIELDS_SET, given)
        return model

    def _without_defaults(self, attributes: dict[str, Any], given: set[str]) -> dict[str, Any]:
        """pydantic doesn't validate defaults."""
        declared = self._kind.__pydantic_fields__
        for name in self._all - given:
            if is_same(attributes[name], declared[name].default):
                del attributes[name]
        return attributes
