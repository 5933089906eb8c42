#!/bin/sh
# The entry point of the stand-in base images. Its argument is the handler.
export _HANDLER="${1:?the first argument must be the handler}"
exec /var/runtime/bootstrap
