# Which nightly steps have passed when, and whose turn it is. Sourced after lib.sh.

# A line for each step: its name, the commit at which it last passed, the time in UTC, and the seconds that it took.
# A step that has only been stopped has dashes, and the seconds that were too few.
passes=.ci/nightly-passes

passed_commit() { awk -v name="$1" '$1 == name && $2 != "-" { print $2 }' "$passes"; } # NAME
passed_time() { awk -v name="$1" '$1 == name && $3 != "-" { print $3 }' "$passes"; } # NAME
passed_seconds() { awk -v name="$1" '$1 == name { print $4 }' "$passes"; } # NAME

# tested_commit: HEAD, if the working tree differs from it in nothing but the record of passes.
tested_commit() { [ -n "$(git status --porcelain -- . ":!$passes")" ] || git rev-parse --short=8 HEAD; }

write_record() { # NAME COMMIT TIME SECONDS
	awk -v name="$1" '$1 != name' "$passes" >"$scratch/passes"
	echo "$1 ${2:--} ${3:--} $4" >>"$scratch/passes"
	LC_ALL=C sort -o "$passes" "$scratch/passes"
}

# oldest_first NAME...: first the steps that have never passed, in the given order.
oldest_first() {
	local name
	for name; do echo "$(passed_time "$name"),$name"; done | LC_ALL=C sort -s -t, -k1,1 | cut -d, -f2
}

list_passes() {
	local name commit
	for name in $(oldest_first "${step_names[@]}"); do
		commit=$(passed_commit "$name")
		printf '%-32s %-8s %s\n' "$name" "${commit:-never}" "$(passed_time "$name")"
	done
}

# withhold_pass REASON: for a step that does not fail, but has done less than its whole work.
withhold_pass() { echo "$1" >"$scratch/withheld"; }

# recorded_step NAME: runs the step, and records a pass. As for step, never call it in a condition.
recorded_step() {
	local name=$1 began=$SECONDS commit variable
	commit=$(tested_commit)

	rm -f "$scratch/withheld"
	for variable in ${size_variables:-}; do
		[ -z "${!variable:-}" ] || withhold_pass "$variable is set"
	done

	step "$name"

	if [ $((SECONDS - began)) -gt 3600 ]; then
		echo "$name took more than an hour: divide it"
		echo "$name" >>"$scratch/failed"
	fi
	if grep -sqxF "$name" "$scratch/failed"; then return; fi

	if [ -z "$commit" ] || [ "$commit" != "$(tested_commit)" ]; then withhold_pass "the working tree has changes"; fi

	if [ -e "$scratch/withheld" ]; then
		echo "this pass is not recorded: $(<"$scratch/withheld")"
	else
		write_record "$name" "$commit" "$(date -u +%FT%RZ)" $((SECONDS - began))
	fi
}

# run_oldest SECONDS NAME...: those that have waited longest, for that long. It passes over a step that is known to need
# more time than is left.
run_oldest() {
	local deadline=$((SECONDS + $1)) name needs
	for name in $(oldest_first "${@:2}"); do
		needs=$(passed_seconds "$name")
		if [ $((SECONDS + ${needs:-0})) -lt $deadline ]; then step_until $deadline "$name"; fi
	done
}

# step_until DEADLINE NAME: a step that is stopped at the deadline has neither passed nor failed. It keeps its turn,
# but waits for a run with more time.
step_until() {
	local deadline=$1 name=$2 began=$SECONDS group

	set -m
	recorded_step "$name" </dev/null &
	group=$!
	set +m
	background[$name]=$group

	while kill -0 $group 2>/dev/null && [ $SECONDS -lt "$deadline" ]; do sleep 0.2; done

	if kill -0 $group 2>/dev/null; then
		kill -- -$group
		wait $group 2>/dev/null || true
		write_record "$name" "$(passed_commit "$name")" "$(passed_time "$name")" $((SECONDS - began + 1))
		echo "== $name is stopped, since the time is up"
	else
		wait $group || echo "$name" >>"$scratch/failed"
	fi
	unset "background[$name]"
}
