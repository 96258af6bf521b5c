# A check passes, fails, or is not run. One that has checked nothing never passes. Sourced by lib.sh.
not_run_status=77 # as in Automake and Meson

fail() { echo "$1" >&2 && exit 1; }        # REASON
usage_error() { echo "$1" >&2 && exit 2; } # REASON

# not_run REASON: exits from a check that cannot run here. The file tells the step that the status is not another program's.
not_run() {
	echo "not run: $1" >&2
	echo "$1" >"${NOT_RUN_FILE:-/dev/null}"
	exit $not_run_status
}

need_root() { [ "$(id -u)" = 0 ] || not_run "it needs root"; }

need_programs() {
	local program
	for program; do command -v "$program" >/dev/null || not_run "it needs the program $program"; done
}

need_debian_root() {
	need_root
	need_programs apt-get
}

# expect_tests PATTERN: the running step passes only if a test passes for each alternative of this -run pattern.
expect_tests() { echo "$1" >>"$patterns"; }

# judge_step STATUS: exits with the verdict of a step whose command has ended with this status.
judge_step() {
	local lacks expected=()
	[ -e "$results" ] || [ -e "$patterns" ] || exit "$1"

	if [ "$1" != 0 ]; then
		lacks=$(gate lacks "$results")
		[ -z "$lacks" ] || not_run "$lacks"
		exit "$1"
	fi

	[ ! -e "$patterns" ] || mapfile -t expected <"$patterns"
	check_tests_ran "$results" "${expected[@]}"
}

# check_tests_ran FILE [PATTERN...]: exits unless the output of go test -v or -json in the file shows a passed test for
# each alternative of the patterns. It also works without prepare.
check_tests_ran() {
	local program=${scratch:-$root/.cache}/gate reason status=0
	[ -n "${scratch:-}" ] || go build -C "$root/.ci/gate" -o "$program" .

	reason=$("$program" ran "$@") || status=$?
	[ $status != $not_run_status ] || not_run "$reason"
	[ $status = 0 ] || exit 1
}

# lacks_in FILE: what "gate lacks" prints, for the plain output of go test. It fails if a test has failed for another reason.
lacks_in() {
	awk '
		/^(panic|fatal error|signal): |\[(build|setup) failed\]|WARNING: DATA RACE/ { crashed = 1 }
		$1 == "---" && $2 == "FAIL:" {
			name = $3
			failed[name]++
			while (sub(/\/[^\/]*$/, "", name)) parents[name]
		}
		sub(/, and CLUSTERPARTS_STRICT allows no skip.*/, "") && match($0, /this machine lacks /) {
			print substr($0, RSTART)
			lacking++
		}
		END {
			for (name in failed) if (!(name in parents)) failures += failed[name]
			exit (crashed || !lacking || lacking != failures)
		}' "$1" | sort -u | paste -sd';'
	return "${PIPESTATUS[0]}"
}

# exit_after_failed_tests FILE: exits with the verdict for the plain output of a go test that has failed.
exit_after_failed_tests() {
	local lacks
	if lacks=$(lacks_in "$1"); then not_run "$lacks"; fi
	exit 1
}

# logged_tests FILE COMMAND...: runs a command that prints the plain output of go test, and exits if the command fails.
logged_tests() {
	local status
	set +e
	(set -e && "${@:2}") | tee "$1"
	status=$?
	set -e

	[ $status != $not_run_status ] || exit $status
	[ $status = 0 ] || exit_after_failed_tests "$1"
}

# verbose_tests PATTERN COMMAND...: runs a command that prints the output of go test -v, and checks that the tests ran.
verbose_tests() {
	local log
	log=$(mktemp -p "$scratch")
	logged_tests "$log" "${@:2}"
	check_tests_ran "$log" "$1"
}
