"""The directory buckets of S3 Express One Zone are refused in the settings, before any request."""

import pytest
from server import run_holdfast


@pytest.mark.parametrize(
    ("bucket", "endpoint", "is_refused"),
    [
        ("books--use1-az4--x-s3", "", True),
        ("books--use1-az4--x-s3", "https://s3express-use1-az4.us-east-1.amazonaws.com", True),
        ("books--use1-az4--x-s3", "http://127.0.0.1:9000", False),
        ("books", "", False),
    ],
)
def test_only_a_directory_bucket_at_aws_is_refused(tmp_path, bucket, endpoint, is_refused):
    settings = tmp_path / "holdfast.toml"
    settings.write_text(f'[store]\nkind = "s3"\ns3.bucket = "{bucket}"\ns3.endpoint = "{endpoint}"\n')
    keys = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}
    done = run_holdfast("config", "check", f"--config={settings}", env=keys)
    assert (done.returncode != 0, "S3 Express" in done.stderr) == (is_refused, is_refused), done.stderr
