"""Spatial filters, compared with Shapely: on fresh rows, and on flushed ones with an R-tree.

Shapes lie on a small grid, so they often touch, share edges and are equal. HOLDFAST_GEOMETRY_SHAPES is the number of
shapes in filters, and HOLDFAST_GEOMETRY_SEED their seed.
"""

import math
import os
import random

import numpy as np
import pytest
import shapely
from expect import PARAMETER, refused
from indexes import wait_for_indexes
from pymilvus import DataType

RELATIONS = ["equals", "touches", "overlaps", "crosses", "contains", "intersects", "within"]
KINDS = ["POINT", "LINESTRING", "POLYGON", "MULTIPOINT", "MULTILINESTRING", "MULTIPOLYGON", "GEOMETRYCOLLECTION"]
SHAPES = int(os.environ.get("HOLDFAST_GEOMETRY_SHAPES", "7"))
SEED = int(os.environ.get("HOLDFAST_GEOMETRY_SEED", "1"))


def body(rng, kind):
    """What follows the keyword of a random shape, which need not be valid."""

    def point():
        return f"{rng.randint(0, 4)} {rng.randint(0, 4)}"

    def ring():
        if rng.random() < 0.5:
            (left, right), (low, high) = (sorted(rng.sample(range(5), 2)) for _ in range(2))
            return f"({left} {low}, {right} {low}, {right} {high}, {left} {high}, {left} {low})"
        points = [point() for _ in range(rng.randint(3, 5))]
        return f"({', '.join([*points, points[0]])})"

    if kind == "POINT":
        items = [point()]
    elif kind == "LINESTRING":
        items = [point() for _ in range(rng.randint(2, 3))]
    elif kind == "POLYGON":
        items = [ring() for _ in range(rng.choice([1, 1, 2]))]
    elif kind == "GEOMETRYCOLLECTION":
        items = [shape(rng, rng.choice(KINDS[:3])) for _ in range(2)]
    else:
        items = [body(rng, kind.removeprefix("MULTI")) for _ in range(2)]
    return f"({', '.join(items)})"


def shape(rng, kind):
    return f"{kind} {body(rng, kind)}"


def is_exact(text):
    """Whether the standard and floating point leave no doubt about a shape's relations: it is valid, and its parts
    don't cross or cover each other.
    """
    found = shapely.from_wkt(text)
    if found.geom_type == "GeometryCollection":
        first, second = found.geoms
        # GEOS 3.14 says that a point and a square together don't contain a smaller square inside it.
        is_misjudged = {first.geom_type, second.geom_type} == {"Point", "Polygon"}
        return found.is_valid and first.is_simple and second.is_simple and first.disjoint(second) and not is_misjudged
    return found.is_valid and found.is_simple


def exact_shapes(rng, count):
    """So many shapes, of each kind in turn."""
    shapes = []
    while len(shapes) < count:
        text = shape(rng, KINDS[len(shapes) % len(KINDS)])
        if is_exact(text):
            shapes.append(text)
    return shapes


def reference(text):
    """Shapely's shape, with a vertex wherever two rings touch. Without it, GEOS 3.14 says that a member of a
    multipolygon is not within that.
    """
    found = shapely.from_wkt(text)
    return shapely.union_all(found.geoms) if isinstance(found, shapely.MultiPolygon) else found


def create(client, name, places, index_type="RTREE"):
    """A collection whose row `i` has `places[i]`. The even ones are flushed and indexed."""
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("place", DataType.GEOMETRY, nullable=True)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="FLAT", metric_type="L2")
    index.add_index("place", index_type=index_type)
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    rows = [{"id": i, "vector": [i, 0], "place": place} for i, place in enumerate(places)]
    client.insert(name, rows[::2])
    client.flush(name)
    wait_for_indexes(client, name)
    client.insert(name, rows[1::2])


def found(client, name, condition, **values):
    return {row["id"] for row in client.query(name, condition, output_fields=["id"], filter_params=values)}


def test_relations_are_those_of_shapely(client, name):
    rng = random.Random(SEED)
    given = exact_shapes(rng, SHAPES)
    places = [*exact_shapes(rng, 105), *given, "POINT EMPTY", "POLYGON EMPTY", None]
    create(client, name, places)
    stored = [reference(place) for place in places]
    wrong, seen = [], set()
    for text in given:
        for relation in RELATIONS:
            holds = getattr(shapely, relation)(stored, reference(text))
            expected = {i for i in range(len(places)) if holds[i]}
            differing = expected ^ found(client, name, f"st_{relation}(place, {{shape}})", shape=text)
            wrong += [f"{places[i]} {relation} {text} is {holds[i]}" for i in differing]
            seen |= {relation} if expected else set()
    assert not wrong, "\n".join(wrong)
    assert seen == set(RELATIONS)
    meeting = shapely.intersects(stored, shapely.from_wkt(given[2]))
    apart = {i for i, place in enumerate(places) if place and not meeting[i]}
    assert found(client, name, f"not ST_INTERSECTS(place, '{given[2]}')") == apart, "a null is neither"


def test_validity_is_that_of_shapely_and_invalid_shapes_are_answered(client, name):
    rng = random.Random(SEED)
    places = [shape(rng, rng.choice([*KINDS, "POLYGON", "MULTIPOLYGON"])) for _ in range(30 * SHAPES)]
    create(client, name, places, "AUTOINDEX")
    valid = shapely.is_valid(shapely.from_wkt(places))
    assert 0 < valid.sum() < len(places)
    differing = found(client, name, "st_isvalid(place)") ^ {i for i in range(len(places)) if valid[i]}
    assert not [(places[i], valid[i]) for i in differing]
    around = "POLYGON ((-1 -1, 5 -1, 5 5, -1 5, -1 -1))"
    assert len(found(client, name, f"st_within(place, '{around}')")) == len(places)


def test_distances_are_metres_on_a_sphere(client, name):
    rng = random.Random(SEED)
    points = [(rng.uniform(-180, 180), rng.uniform(-90, 90)) for _ in range(300)]
    create(client, name, [f"POINT ({x} {y})" for x, y in points])

    def direction(point):
        x, y = map(math.radians, point)
        return math.cos(y) * math.cos(x), math.cos(y) * math.sin(x), math.sin(y)

    for centre, metres in [((10, 50), 2e6), ((179, -20), 3e6), ((-70, 88), 1e6), ((0, 0), 15e6)]:
        distances = [2 * 6_371_000 * math.asin(math.dist(direction(centre), direction(p)) / 2) for p in points]
        near = {i for i, distance in enumerate(distances) if distance <= metres}
        condition = f"st_dwithin(place, 'POINT ({centre[0]} {centre[1]})', {metres})"
        assert near
        assert found(client, name, condition) == near
    hits = client.search(name, [[0, 0]], filter=condition, limit=3)[0]
    assert [hit["id"] for hit in hits] == sorted(near)[:3]
    assert client.delete(name, filter=condition)["delete_count"] == len(near)


@pytest.mark.parametrize(
    ("corner", "centre"), [((10, 58), (12.3, 60.4)), ((176, -30), (-179, -28)), ((0, 85), (170, 89))]
)
def test_every_shape_is_measured_in_metres(client, name, corner, centre):
    rng = random.Random(SEED)
    shapes = shapely.from_wkt([shape(rng, kind) for kind in KINDS * 6])
    shapes = shapely.transform(shapes[shapely.is_valid(shapes)], lambda points: points + corner)
    create(client, name, [one.wkt for one in shapes])

    def metres(one):
        """To the nearest of many points along the edges, which are at most 112 m apart."""
        (x, y), (x0, y0) = np.radians(shapely.get_coordinates(one.segmentize(0.001))).T, np.radians(centre)
        angles = np.arccos(np.clip(np.sin(y) * np.sin(y0) + np.cos(y) * np.cos(y0) * np.cos(x - x0), -1, 1))
        return 0 if one.intersects(shapely.Point(centre)) else 6_371_000 * angles.min()

    distances = [metres(one) for one in shapes]
    for key, distance in enumerate(distances):
        near = f"id == {key} and st_dwithin(place, '{shapely.Point(centre)}', {{}})"
        assert found(client, name, near.format(distance + 1)) == {key}, shapes[key]
        assert distance < 60 or not found(client, name, near.format(distance - 60)), shapes[key]


def test_small_rows_are_located_in_a_detailed_area(client, name):
    rng = random.Random(SEED)
    area = shapely.Point(0, 0).buffer(4, quad_segs=100) - shapely.Point(1, 0).buffer(2, quad_segs=100)
    # Some are level with a corner of the area.
    points = [shapely.Point(rng.uniform(-4, 4), rng.choice([0, rng.uniform(-4, 4)])) for _ in range(200)]
    shapes = points[:150] + [point.buffer(0.1, quad_segs=1) for point in points[150:]]
    create(client, name, [one.wkt for one in shapes])
    for relation, given in [("within", area), ("intersects", area.reverse())]:
        expected = set(np.flatnonzero(getattr(shapely, relation)(shapes, given)))
        assert found(client, name, f"st_{relation}(place, '{given.wkt}')") == expected


def test_geojson_and_the_texts_of_postgis_are_read(client, name):
    rng = random.Random(SEED)
    shapes = shapely.set_srid(shapely.from_wkt([*(shape(rng, kind) for kind in KINDS), "POINT Z (1 2 3)"]), 4326)
    hexadecimal = shapely.to_wkb(shapes, hex=True, include_srid=True)
    texts = [*shapely.to_geojson(shapes), *hexadecimal, *(f"SRID=4326;{one.wkt}" for one in shapes)]
    create(client, name, texts)
    stored = shapely.from_wkt([row["place"] for row in client.query(name, "id >= 0", ["place"])])
    assert list(stored) == list(shapes) * 3
    assert 0 in found(client, name, f"st_equals(place, '{texts[0]}')")
    for text, words in [
        ("SRID=3857;POINT (1 2)", "coordinate system is 3857"),
        ('{"type": "LineString", "coordinates": [1, 2, 3, 4]}', "other lists of numbers"),
    ]:
        with refused(PARAMETER, words):
            client.insert(name, [{"id": 99, "vector": [0, 0], "place": text}])


def test_wrong_geometries_and_calls_are_refused(client, name):
    create(client, name, ["POINT (1 2)", "point z(1 2 3.50)"])
    assert client.get(name, [1], output_fields=["place"])[0]["place"] == "POINT Z (1 2 3.5)"
    deep = "GEOMETRYCOLLECTION (" * 10_000
    with refused(PARAMETER, "nested 32 deep"):
        client.insert(name, [{"id": 2, "vector": [0, 0], "place": deep}])
    for condition, words in [
        (f"st_within(place, '{deep}')", "nested 32 deep"),
        ("st_within(place, 'POLYGON ((0 0, 1 0, 1 1, 0 1))')", "ring not closed"),
        ("st_within(place)", "takes a field and a geometry"),
        ("st_within(place, 1)", "must be a WKT string"),
        ("st_within(id, 'POINT (1 2)')", "only supported on geometry fields"),
        ("st_dwithin(place, 'LINESTRING (0 0, 1 1)', 1)", "only supports POINT"),
        ("st_dwithin(place, 'POINT (1 2)', -1)", "non-negative"),
        ("st_isvalid(place, 'POINT (1 2)')", "takes only a field"),
    ]:
        with refused(PARAMETER, words):
            client.query(name, condition)


@pytest.mark.parametrize("field", ["n", "vector"])
def test_an_rtree_needs_a_geometry(client, simple, field):
    index = client.prepare_index_params()
    index.add_index(field, index_type="RTREE", index_name="tree")
    with refused(PARAMETER, "RTREE"):
        client.create_index(simple, index)
