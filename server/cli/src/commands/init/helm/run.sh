#!/bin/sh
# Runs a command of anabranch in the first pod of region @REGION@: `run status`.
set -eu
terminal=false
if [ -t 0 ]; then terminal=true; fi
exec kubectl --context @CONTEXT@ --namespace @NAMESPACE@ exec -i --tty=$terminal @REGION@-@NODE@ -- anabranch "$@"
