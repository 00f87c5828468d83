"""The client etcd3, and Python's own for fleetd's API, with a person's file: HOST CA PERSON STRANGER."""

import http.client
import json
import ssl
import sys

import etcd3
import grpc

host, ca, person, stranger = sys.argv[1:]


def store(file):
    return etcd3.client(host=host, port=2379, ca_cert=ca, cert_cert=file, cert_key=file, timeout=20)


anna = store(person)
anna.put("/proa/python", "1")
assert anna.get("/proa/python")[0] == b"1"
try:
    store(stranger).get("/proa/python")
    sys.exit("somebody else's file opens the store")
except (etcd3.exceptions.ConnectionFailedError, grpc.RpcError):
    pass

context = ssl.create_default_context(cafile=ca)
context.load_cert_chain(person)
fleet = http.client.HTTPSConnection(host, 49153, context=context, timeout=20)
fleet.request("GET", "/fleet/v1/machines")
assert len(json.load(fleet.getresponse())["machines"]) == 1
