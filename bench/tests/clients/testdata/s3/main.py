"""Uses boto3 with its defaults. The working directory is a mount of the bucket."""

import contextlib
import fcntl
import hashlib
import http.client
import io
import os
import unittest
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import boto3

s3 = boto3.client("s3", endpoint_url=os.environ["AWS_ENDPOINT_URL"])
BUCKET = "demo"


class Boto3(unittest.TestCase):
    def test_an_object_is_a_file(self):
        where = {"Bucket": BUCKET, "Key": "one/é +.txt"}
        file = Path(where["Key"])
        self.assertFalse(file.exists())
        put = s3.put_object(**where, Body=b"first", Metadata={"color": "red"}, IfNoneMatch="*")
        self.assertEqual(put["ETag"], '"%s"' % hashlib.md5(b"first").hexdigest())
        self.assertEqual((file.read_bytes(), os.getxattr(file, "user.color")), (b"first", b"red"))
        self.assertEqual(s3.get_object(**where)["ChecksumCRC32"], put["ChecksumCRC32"])
        with self.assertRaisesRegex(s3.exceptions.ClientError, "PreconditionFailed"):
            s3.put_object(**where, Body=b"again", IfNoneMatch="*")

        before = file.stat()
        file.write_bytes(b"other")
        os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
        got = s3.get_object(**where, IfNoneMatch=put["ETag"])
        self.assertEqual((got["Body"].read(), got["Metadata"]), (b"other", {"color": "red"}))
        self.assertNotIn("ContentEncoding", got)

    def test_multipart(self):
        data, back = os.urandom(9 << 20), io.BytesIO()
        s3.upload_fileobj(io.BytesIO(data), BUCKET, "large")
        s3.copy({"Bucket": BUCKET, "Key": "large"}, BUCKET, "copy")
        s3.download_fileobj(BUCKET, "copy", back)
        self.assertTrue(back.getvalue() == Path("large").read_bytes() == data)

    def test_list_and_delete(self):
        keys = sorted(f"many/{i} %+" for i in range(12))
        os.mkdir("many")
        for key in keys:
            Path(key).touch()
        for kind in "list_objects", "list_objects_v2":
            pages = s3.get_paginator(kind).paginate(Bucket=BUCKET, Prefix="many", PaginationConfig={"PageSize": 5})
            self.assertEqual(list(pages.search("Contents[].Key")), keys)
        result = s3.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": key} for key in [*keys, "../x"]]})
        self.assertEqual((len(result["Deleted"]), len(result["Errors"]), os.listdir("many")), (12, 1, []))

    def test_increments_with_if_match(self):
        where = {"Bucket": BUCKET, "Key": "counter"}
        s3.put_object(**where, Body=b"000")

        def by_client():
            while True:
                got = s3.get_object(**where)
                try:
                    return s3.put_object(**where, Body=b"%03d" % (int(got["Body"].read()) + 1), IfMatch=got["ETag"])
                except s3.exceptions.ClientError as e:
                    self.assertIn(e.response["Error"]["Code"], ["PreconditionFailed", "ConditionalRequestConflict"])

        def by_mount():
            while True:
                with open("counter", "r+b", buffering=0) as file:
                    fcntl.flock(file, fcntl.LOCK_EX)
                    if os.path.samestat(os.fstat(file.fileno()), os.stat("counter")):
                        return os.pwrite(file.fileno(), b"%03d" % (int(file.read()) + 1), 0)

        with ThreadPoolExecutor(16) as pool:
            clients = [pool.submit(by_client) for _ in range(16)]
            for client in clients:
                by_mount()
                client.result()
        self.assertEqual(Path("counter").read_bytes(), b"032")

    def test_a_directory_in_use_stays(self):
        where = {"Bucket": BUCKET, "Key": "busy/sub/k"}
        s3.put_object(**where, Body=b"")
        os.chdir("busy/sub")
        try:
            s3.delete_object(**where)
            self.assertEqual(s3.list_objects_v2(Bucket=BUCKET, Prefix="busy", Delimiter="/")["KeyCount"], 0)
            Path("new").touch()
            Path("new").unlink()
            opened = os.open(".", os.O_RDONLY)
        finally:
            os.chdir("../..")
        with self.assertRaisesRegex(s3.exceptions.ClientError, "a mount is using"):
            s3.put_object(Bucket=BUCKET, Key="busy", Body=b"file")
        os.close(opened)
        s3.put_object(Bucket=BUCKET, Key="busy", Body=b"file")
        self.assertEqual(Path("busy").read_bytes(), b"file")

    def test_a_growing_file(self):
        data, back = os.urandom(9 << 20), io.BytesIO()
        with open("log", "wb", buffering=0) as log:
            log.write(data)
            client = boto3.client("s3")
            client.meta.events.register("before-send.s3.GetObject", lambda **_: log.write(b"more") and None)
            client.download_fileobj(BUCKET, "log", back)
        self.assertTrue(back.getvalue() == data)

    def test_presigned(self):
        where = {"Bucket": BUCKET, "Key": "presigned"}
        urllib.request.urlopen(urllib.request.Request(s3.generate_presigned_url("put_object", where), b"<p>", method="PUT"))
        got = urllib.request.urlopen(s3.generate_presigned_url("get_object", where | {"ResponseContentType": "text/html"}))
        self.assertEqual((got.read(), got.headers.get_all("Content-Type")), (b"<p>", ["text/html"]))

    def test_presigned_in_us_east_1(self):
        """There boto3 presigns with Signature Version 2."""
        client = boto3.client("s3", endpoint_url=os.environ["AWS_ENDPOINT_URL"], region_name="us-east-1")

        def sign(operation, seconds=60, **params):
            url = client.generate_presigned_url(operation, {"Bucket": BUCKET, **params}, seconds)
            self.assertIn("AWSAccessKeyId=", url)
            return url

        def send(method, url, body=None, **headers):
            parts = urllib.parse.urlsplit(url)
            connect = http.client.HTTPSConnection if parts.scheme == "https" else http.client.HTTPConnection
            with contextlib.closing(connect(parts.netloc)) as connection:
                connection.request(method, parts.path + "?" + parts.query, body, headers)
                answer = connection.getresponse()
                return answer.status, answer.read()

        key = "v2/é +(1)~%.txt"
        put = sign("put_object", Key=key, ContentType="text/html", Metadata={"color": "dark red"})
        self.assertEqual(send("PUT", put, b"<p>", **{"Content-Type": "text/html"})[0], 200)
        self.assertEqual((Path(key).read_bytes(), os.getxattr(key, "user.color")), (b"<p>", b"dark red"))
        get = sign("get_object", Key=key, ResponseContentDisposition='attachment; filename="a b"')
        self.assertEqual(send("GET", get), (200, b"<p>"))
        self.assertIn(b"<KeyCount>1<", send("GET", sign("list_objects_v2", Prefix="v2/"))[1])
        upload = {"Key": "v2/parts", "UploadId": client.create_multipart_upload(Bucket=BUCKET, Key="v2/parts")["UploadId"]}
        self.assertEqual(send("PUT", sign("upload_part", PartNumber=1, **upload), b"part")[0], 200)
        self.assertEqual(send("DELETE", sign("abort_multipart_upload", **upload))[0], 204)
        for method, url, headers in [
            ("DELETE", get, {}), ("GET", get.replace("v2/", "v3/"), {}), ("GET", get + "&tagging", {}), ("GET", get.replace("Expires=", "Expires=1"), {}),
            ("GET", sign("get_object", -5, Key=key), {}), ("PUT", put, {"Content-Type": "text/plain"}),
            ("PUT", put, {"X-Amz-Copy-Source": BUCKET + "/presigned"}), ("PUT", put + "&x-amz-copy-source=demo/presigned", {}),
        ]:
            self.assertEqual(send(method, url, **headers)[0], 403, (method, url, headers))


unittest.main()
