package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
)

// foreignFlags are those of etcd's flags that etcdkv does not honour. "name?" takes no value, and "name=a|b" has the
// values that ask for nothing, beside the empty one. Another value is refused with the reason; without a reason it is
// ignored, with a warning.
var foreignFlags = []struct{ names, reason string }{
	{`auto-compaction-mode auto-compaction-retention backend-batch-interval backend-batch-limit backend-bbolt-freelist-type
	bootstrap-defrag-threshold-megabytes compact-hash-check-time compaction-batch-limit compaction-sleep-interval corrupt-check-time
	cors debug? downgrade-check-time enable-distributed-tracing? distributed-tracing-address distributed-tracing-instance-id
	distributed-tracing-sampling-rate distributed-tracing-service-name enable-log-rotation? enable-pprof? feature-gates
	grpc-keepalive-interval grpc-keepalive-min-time grpc-keepalive-timeout heartbeat-interval initial-election-tick-advance?
	log-outputs=default|stderr log-output log-package-levels log-rotation-config-json logger=zap max-learners max-snapshots max-wals
	metrics=basic|extensive peer-skip-client-san-verification? pre-vote?=true raft-read-timeout raft-write-timeout
	self-signed-cert-validity snapshot-catchup-entries snapshot-count socket-reuse-address? socket-reuse-port? strict-reconfig-check?=true
	unsafe-no-fsync? v2-deprecation warning-apply-duration warning-unary-request-duration discovery-fallback
	experimental-initial-corrupt-check? experimental-compact-hash-check-enabled? experimental-corrupt-check-time
	experimental-compaction-batch-limit experimental-warning-apply-duration`, ""},
	{"auto-tls?=false peer-auto-tls?=false", "etcdkv makes no certificates; name their files"},
	{"client-crl-file peer-crl-file", "revocation lists are not checked"},
	{"client-cert-allowed-hostname peer-cert-allowed-cn peer-cert-allowed-hostname", "every certificate of the authority is accepted; use an authority of its own"},
	{"client-cert-file client-key-file peer-client-cert-file peer-client-key-file", "a node dials with the certificate that it serves with"},
	{"ca-file peer-ca-file", "use --trusted-ca-file and --peer-trusted-ca-file"},
	{"host-whitelist=*", "the Host header is checked only on loopback; use --hosts"},
	{"enable-grpc-gateway?=true", "the JSON gateway is always served"},
	{"max-concurrent-streams=4294967295", "streams are not limited"},
	{"memory-mlock?=false experimental-memory-mlock?=false", "memory is not locked"},
	{"auth-token=simple", "tokens are signed with a key in the store, and are no JWTs"},
	{"enable-v2?=false proxy=off", "there is no API v2"},
	{"discovery discovery-token discovery-endpoints discovery-srv discovery-srv-name", "there is no discovery; use --initial-cluster"},
	{"force-new-cluster?=false", "use etcdkv restore with a backup"},
	{"wal-dir", "the log is in --data-dir"},
	{"config-file", "give its settings as flags or ETCD_* variables"},
}

type foreignFlag struct {
	name, value, reason string
	isBool              bool
	harmless            []string
}

func (f *foreignFlag) String() string   { return f.value }
func (f *foreignFlag) IsBoolFlag() bool { return f.isBool }

func (f *foreignFlag) Set(value string) error {
	f.value = value
	if !f.isBool {
		return nil
	}
	isTrue, err := strconv.ParseBool(value)
	f.value = strconv.FormatBool(isTrue)
	return err
}

func declareForeignFlags(f *flag.FlagSet) (all []*foreignFlag) {
	for _, group := range foreignFlags {
		for _, text := range strings.Fields(group.names) {
			name, values, _ := strings.Cut(text, "=")
			foreign := &foreignFlag{reason: group.reason, harmless: append(strings.Split(values, "|"), "")}
			foreign.name, foreign.isBool = strings.CutSuffix(name, "?")
			usage := "has no effect"
			if group.reason != "" {
				usage = "refused: " + group.reason
			}
			f.Var(foreign, foreign.name, usage)
			all = append(all, foreign)
		}
	}

	return all
}

func judgeForeignFlags(all []*foreignFlag) (ignored []string, err error) {
	for _, f := range all {
		switch {
		case slices.Contains(f.harmless, f.value):
		case f.reason == "":
			ignored = append(ignored, "--"+f.name)
		default:
			err = errors.Join(err, badFlag("--"+f.name, "is not supported: "+f.reason))
		}
	}

	return ignored, err
}

func variableOf(flagName string) string {
	return "ETCD_" + strings.ToUpper(strings.ReplaceAll(flagName, "-", "_"))
}

// hasEtcdSettings reports whether the environment sets any of etcd's flags.
func hasEtcdSettings() (isAnySet bool) {
	f := flag.NewFlagSet("", flag.ContinueOnError)
	etcdCommand(f)
	f.VisitAll(func(one *flag.Flag) {
		isAnySet = isAnySet || one.Name != "version" && os.Getenv(variableOf(one.Name)) != ""
	})
	return isAnySet
}

// setFromEnvironment refuses, as etcd does, a variable that contradicts its flag. It returns the variables that stand
// for no flag.
func setFromEnvironment(f *flag.FlagSet) (unknown []string, err error) {
	isGiven := map[string]bool{}
	f.Visit(func(one *flag.Flag) { isGiven[one.Name] = true })
	for _, entry := range os.Environ() {
		variable, value, _ := strings.Cut(entry, "=")
		name, isEtcds := strings.CutPrefix(variable, "ETCD_")
		name = strings.ToLower(strings.ReplaceAll(name, "_", "-"))
		switch one := f.Lookup(name); {
		case !isEtcds || value == "" || name == "version": // images have their version in it
		case one == nil:
			unknown = append(unknown, variable)
		case !isGiven[name]:
			if setErr := f.Set(name, value); setErr != nil {
				err = errors.Join(err, badFlag(variable, fmt.Sprintf("is %q: %v", value, setErr)))
			}
		case one.Value.String() != value:
			err = errors.Join(err, badFlag(variable, "contradicts --"+name+"; set only one of them"))
		}
	}

	return unknown, err
}
