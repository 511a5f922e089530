"""Checks that typed events are read as they were written, or are refused. Needs no node."""
import subprocess
import sys
import unittest
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime, timezone
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import anabranch
import pydantic
from anabranch import Event, event
from pydantic import AliasChoices, AliasPath, Field, Json, JsonValue, PrivateAttr, SecretStr, computed_field, create_model

LONG = Decimal("1234567890123456789.10")
ID = 1234567890123456789
AMOUNT = "1.234567890123456789"


def stored(type: str, payload: bytes) -> Event:
    return Event("show-1", type, payload, {}, UUID(int=1), "eu", 0, 0, 0)


def model(hint: Any, default: Any = ..., **config: Any) -> Any:
    return create_model("Sold", __config__=pydantic.ConfigDict(**config), x=(hint, default))


def plain(hint: Any, **options: Any) -> Any:
    return make_dataclass("Sold", [("x", hint, field(**options))])


@dataclass
class Cash:
    cents: int


@dataclass
class Voucher:
    cents: int


@dataclass
class Coins(Cash):
    count: int


class Row(pydantic.BaseModel):
    """Has no schema before its first use."""

    first: "Seats"
    price: Decimal


class Seats(pydantic.BaseModel):
    seats: int = Field(1, serialization_alias="seatCount")


class Total(pydantic.BaseModel, extra="forbid"):
    net: int

    @computed_field
    def gross(self) -> int:
        return 2 * self.net


class Cached(pydantic.BaseModel):
    _key: UUID = PrivateAttr(default_factory=uuid4)


@pydantic.dataclasses.dataclass
class Aliased:
    seats: int = Field(1, alias="seatCount")


@dataclass(eq=False)
class Derived:
    net: int
    gross: int = field(init=False)

    def __post_init__(self) -> None:
        self.gross = 2 * self.net


class TypedEvents(unittest.TestCase):
    def test_values_come_back_from_the_payloads_that_releases_wrote(self) -> None:
        made = plain(UUID, init=False, default_factory=uuid4)()
        seven = Seats(seats=7)
        for value, payload in [
            (seven, '{"seatCount":7}'),
            (model(int, Field(serialization_alias="y"))(x=7), '{"y":7}'),
            (model(int, Field(1, validation_alias="y"))(y=7), '{"x":7}'),
            (model(int, Field(1, validation_alias=AliasChoices("y", "z")))(z=7), '{"x":7}'),
            (model(int, Field(1, alias="y"), populate_by_name=True)(x=7), '{"y":7}'),
            (model(list[Seats] | None)(x=[seven]), '{"x":[{"seatCount":7}]}'),
            (plain(dict[str, Annotated[Seats, "note"]])({"a": seven}), '{"x":{"a":{"seatCount":7}}}'),
            (pydantic.RootModel[list[Seats]]([seven]), '[{"seatCount":7}]'),
            (Aliased(seatCount=7), '{"seats":7}'),
            (Total(net=2), '{"net":2,"gross":4}'),
            (made, f'{{"x":"{made.x}"}}'),
            (plain(Decimal)(LONG), f'{{"x":{LONG}}}'),
            (model(Decimal)(x=LONG), f'{{"x":"{LONG}"}}'),
            (model(datetime, strict=True)(x=datetime(2030, 1, 2, tzinfo=timezone.utc)), '{"x":"2030-01-02T00:00:00Z"}'),
        ]:
            with self.subTest(payload):
                new = event("show-1", value)
                self.assertEqual(new.payload.decode(), payload)
                self.assertEqual(stored(new.type, new.payload).decode(type(value)), value)

    def test_a_model_with_a_forward_reference_is_read(self) -> None:
        row = stored("Row", f'{{"first":{{"seatCount":7}},"price":{LONG}}}'.encode()).decode(Row)
        self.assertEqual((row.first.seats, row.price), (7, LONG))

    def test_a_validator_gets_a_former_field_that_is_now_computed(self) -> None:
        class Taxed(Total, extra="ignore"):
            @pydantic.model_validator(mode="before")
            @classmethod
            def upgrade(cls, data: Any) -> Any:
                return data if "net" in data else {"net": data["gross"] // 2}

        self.assertEqual(stored("Taxed", b'{"gross":4}').decode(Taxed).net, 2)

    def test_keys_of_other_writers_keep_their_meaning(self) -> None:
        self.assertEqual(stored("Seats", b'{"seats":7}').decode(Seats).seats, 7)
        self.assertEqual(stored("Sold", b'{"x":2,"y":7}').decode(model(int, Field(validation_alias="y"))).x, 7)
        crossed = create_model("Sold", a=(int, Field(1, validation_alias="b")), c=(int, Field(1, validation_alias="a")))
        self.assertEqual(dict(stored("Sold", b'{"a":7}').decode(crossed)), {"a": 1, "c": 7})

    def test_both_forms_of_a_decimal_keep_every_digit(self) -> None:
        for kind in [plain(Decimal), model(Decimal), model(Decimal | None), model(Decimal, strict=True)]:
            for digits in [str(LONG), "1234567890.123456789", "49.50", "0.1", "100", "1E-8"]:
                for form in [digits, f'"{digits}"']:
                    with self.subTest(form):
                        self.assertEqual(str(stored("Sold", f'{{"x":{form}}}'.encode()).decode(kind).x), digits)

    def test_other_numbers_of_a_model_stay_floats(self) -> None:
        self.assertIs(type(stored("Sold", b'{"x":1.50}').decode(model(Any)).x), float)
        mixed = create_model("Sold", x=(Decimal, ...), y=(JsonValue, ...))
        self.assertEqual(dict(stored("Sold", b'{"x":"1.5","y":1e-7}').decode(mixed)), {"x": Decimal("1.5"), "y": 1e-7})

    def test_json_gives_a_decimal_only_where_a_float_would_round(self) -> None:
        for digits in ["0.1", "4.99", "1e3", "50.00", "-0.0", "0.30000000000000004", "5e-324", "1.50000000000000000000"]:
            self.assertEqual(repr(stored("Sold", digits.encode()).json()), repr(float(digits)))
        for digits in [AMOUNT, f"{ID}.0", "9.999999999999999999", "9007199254740993.0", "1e400", "-1E-400", "4e-324"]:
            with self.subTest(digits):
                self.assertEqual(repr(stored("Sold", digits.encode()).json()), repr(Decimal(digits)))
        payload = f'{{"id":{ID},"amounts":[{AMOUNT},4.99]}}'.encode()
        self.assertEqual(event("show-2", "Sold", stored("Sold", payload).json()).payload, payload)

    def test_a_field_that_would_round_is_refused(self) -> None:
        for kind, number in [
            (plain(float), AMOUNT), (plain(float), ID), (model(float), AMOUNT), (model(float), ID), (model(float), 2**60),
            (model(Any), AMOUNT), (model(dict), f'{{"y":[{AMOUNT}]}}'), (model(list[float]), f"[{AMOUNT},{float(AMOUNT)}]"),
            (model(float), "1e400"),
        ]:
            with self.subTest(number), self.assertRaisesRegex(ValueError, "revision 0 of show-1.*`Decimal`"):
                stored("Sold", f'{{"x":{number}}}'.encode()).decode(kind)

    def test_a_long_number_that_is_kept_or_unread_is_not_refused(self) -> None:
        for make in [plain, model]:
            for hint, number, wanted in [
                (int, ID, ID), (int, 2**60, 2**60), (Any, ID, ID), (Decimal, AMOUNT, Decimal(AMOUNT)),
                (float, "0.30000000000000004", 0.1 + 0.2), (float, float(AMOUNT), float(AMOUNT)),
            ]:
                self.assertEqual(stored("Sold", f'{{"x":{number},"unread":{AMOUNT}}}'.encode()).decode(make(hint)).x, wanted)

    def test_a_value_that_would_not_come_back_is_refused(self) -> None:
        now = datetime.now(timezone.utc)
        for value, words in [
            (plain(str)(None), "valid string"),
            (plain(int)("7"), r"Sold\.x is of type str, and would be read as int"),
            (plain(Cash | Voucher)(Voucher(5)), r"Sold\.x is of type Voucher, and would be read as Cash"),
            (plain(list[Cash])([Cash(1), Coins(5, 2)]), r"Sold\.x\[1\] is of type Coins"),
            (plain(dict)({"at": now}), r"Sold\.x\['at'\] is of type datetime"),
            (plain(dict)({1: 2}), r"Sold\.x would be read with another value"),
            (plain(float, compare=False)(LONG), "of type Decimal"),
            (plain("Missing")(1), "own payload"),
            (model(SecretStr)(x="hunter2"), r"Sold\.x would be read with another value"),
            (model(Json[list[int]])(x="[1]"), "JSON input"),
            (model(Cash)(x=Coins(5, 2)), "of type Coins"),
            (model(int, Field(1, exclude=True))(x=7), "another value"),
            (model(int, Field(1, validation_alias=AliasPath("y", 0)))(y=[7]), "another value"),
            (model(Annotated[int, pydantic.AfterValidator(lambda n: 100 * n)])(x=7), "another value"),
            (model(int, extra="allow")(x=1, at=now), r"Sold\.at is of type datetime"),
        ]:
            for arguments in [(value,), ("Sold", value)]:
                with self.subTest(words):
                    with self.assertRaisesRegex(ValueError, f"(?s){words}.*type and a dict") as refused:
                        event("show-1", *arguments)
                    self.assertNotIn("hunter2", str(refused.exception))

    def test_harmless_differences_are_not_refused(self) -> None:
        twice_that_night = datetime(2030, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
        for value in [
            plain(float)(1), plain(Decimal)(49.99), plain(list[int])((1, 2)), plain(datetime)(twice_that_night),
            Derived(2), Cached(), model(set[int])(x={1, 2}), model(bytes)(x=b"ab"),
        ]:
            event("show-1", value)
        # This class does not read this type.
        event("show-1", "Other", plain(str)(None))

    def test_a_dataclass_is_written_without_pydantic(self) -> None:
        code = "import sys; sys.modules['pydantic'] = None; import anabranch, dataclasses as d\n"
        subprocess.run([sys.executable, "-c", code + "anabranch.event('show-1', d.make_dataclass('Sold', ['x'])(1))"], check=True)

    def test_a_class_declares_its_type_and_former_names(self) -> None:
        for make in [plain, model]:
            billed = anabranch.event_type("billing.billed", formerly=["Charged"])(make(int))
            self.assertEqual(event("show-1", billed(x=1)).type, "billing.billed")
            read = [stored(name, b'{"x":1}').decode(billed | Cash) for name in ["billing.billed", "Charged", "Sold"]]
            self.assertEqual(read, [billed(x=1), billed(x=1), None])
            self.assertEqual(event("show-1", type("Child", (billed,), {})(x=1)).type, "Child")
        for call in [
            lambda: anabranch.event_type(Cash), lambda: anabranch.event_type(""), lambda: anabranch.event_type("A")(dict),
            lambda: anabranch.event_type("A", formerly="B"), lambda: anabranch.event_type("A", formerly=[Cash]),
        ]:
            self.assertRaises(TypeError, call)

    def test_two_classes_of_one_type_are_refused(self) -> None:
        first, second, sold = plain(int), model(int), stored("Sold", b'{"x":1}')
        self.assertEqual(sold.decode(first, first | Cash), first(1))
        self.assertEqual(stored("Cash", b'{"cents":1}').decode(first, second, Cash), Cash(1))
        with self.assertRaisesRegex(TypeError, "both read the type Sold"):
            sold.decode(first | second)


unittest.main()
