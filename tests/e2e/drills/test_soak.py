"""How the soak tells growth from noise, on series as long as those of an hour."""

import random

from soak import ETCD_KEYS, ETCD_REVISIONS, keeps_growing, without_jobs

ROUNDS = range(150)


def test_steady_growth_is_noticed_also_on_top_of_a_large_size():
    assert keeps_growing(ETCD_KEYS, [200 + 0.9 * number for number in ROUNDS])


def test_one_small_key_left_by_each_round_is_noticed_among_keys_that_come_and_go():
    noise = random.Random(1)
    assert keeps_growing(ETCD_KEYS, [10 + 0.06 * number + noise.uniform(-2, 2) for number in ROUNDS])


def test_warming_up_noise_and_a_late_peak_are_no_growth():
    noise = random.Random(1)
    assert not keeps_growing(ETCD_KEYS, [min(number, 40) / 4 + noise.uniform(0, 4) for number in ROUNDS] + [100])


def test_a_history_grows_only_without_compaction():
    assert not keeps_growing(ETCD_REVISIONS, [500 + 100 * (number % 6) for number in ROUNDS])
    assert keeps_growing(ETCD_REVISIONS, [500 + 100 * number for number in ROUNDS])


def test_a_report_counts_once_its_job_is_gone():
    counted = {"coordinator/report/02/0/0": 1, "ids/next": 1}
    assert without_jobs(counted | {"coordinator/job/01": 1, "coordinator/report/01/0/0": 1}) == counted
