"""Follows a key with pyetcd."""

import os
import sys

import pyetcd

host, port = os.environ["RUSD_ENDPOINT"].split(":")
events, _ = pyetcd.client(host, int(port)).watch("config/colour")
for event in events:
    print(event)
sys.exit("the watch has ended")
