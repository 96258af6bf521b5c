#!/bin/bash
# run.sh CHECKOUT [PROGRAM...]: runs all programs here, or the named ones, against a checkout. See ../../workspace.sh.
set -u
checkout=$(cd "${1:?usage: run.sh CHECKOUT [PROGRAM...]}" && pwd) || exit 2
cd "$(dirname "${BASH_SOURCE[0]}")" && . ../../workspace.sh || exit 2

declare -A needs=(
  [commands]=$(echo ./examples/{orchestrator,sandbox})
  [directories]=./examples/sandbox
  [envtest]=$(echo ./cluster/apiserver/apitest/assets/{etcd,kube-apiserver,kubectl})
  [routes]=
  [tools]=$(echo ./examples/{firewall,gateway,kv,members,mini,orchestrator,paas,place,quickstart,resolve,shards,tickets,vip} \
    ./cluster/container/examples/platform ./raftstore/etcdapi/etcdkv)
)
run_programs "$checkout" "${@:2}"
