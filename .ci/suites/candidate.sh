# What a release needs, on one commit; it skips the checks that have passed on that commit.

# borrow SUITE CHECK: a check of another suite. It gets a process of its own, since suites reuse names.
borrow() { define "$1-$2" ".ci/nightly $1 $2" .ci/nightly "$1" "$2"; }

# The checks run one after the other. Those that mostly wait have deadlines on the real clock, which they could miss
# beside a compiler. The quick ones come first, and then those that fail most often, to show a bad commit early.
borrow release vulnerabilities
borrow release counts
define seeds 'fresh seeds for what has changed since the last release, for about 15 minutes' fresh_seeds "$base" 900
borrow release gate
borrow kubernetes conformance
borrow kubernetes workload
borrow kubernetes validation
borrow soak runbooks
borrow soak faults
borrow upgrade runbook
borrow containers kills
borrow release newcomer-root
borrow release build

# check_start: a recorded pass must stand for the whole check, on exactly the files of the commit.
check_start() {
	local name
	for name in CLUSTERPARTS_SCALE ROUNDS CASES STEPS BASE; do
		[ -z "${!name:-}" ] || usage_error "unset $name: a candidate's checks have fixed sizes"
	done

	[ -z "$(git status --porcelain)" ] || usage_error "the working tree has changes; commit or remove them"
	commit=$(git rev-parse HEAD)

	# The record has a line for each run of a check: commit, check, result, seconds and seed, separated by tabs.
	# A pass counts for one toolchain, since another one can change what the code and its tests do.
	toolchain=$(go env GOVERSION)
	record=$root/.cache/candidate/$commit-$toolchain.tsv
}

run_checks() { # NAME...
	local name
	mkdir -p "${record%/*}"
	touch "$record"

	for name; do
		if has_passed "$name"; then
			echo "== $name has passed on this commit"
			continue
		fi

		run_and_record "$name"
		if ! is_unchanged; then
			echo "the working tree or the commit has changed during $name, so no further check can count"
			echo working-tree >>"$scratch/failed"
			break
		fi
	done

	# The table follows what finish prints, also if finish exits.
	(finish) || local status=$?
	print_table
	return "${status:-0}"
}

is_unchanged() { [ "$(git rev-parse HEAD)" = "$commit" ] && [ -z "$(git status --porcelain)" ]; }

has_passed() { cut -f2,3 "$record" | grep -xF "$1"$'\t'passed >/dev/null; } # NAME

run_and_record() { # NAME
	local from=$SECONDS result=passed
	step "$1"

	if grep -qsxF "$1" "$scratch/failed"; then
		result=failed
	elif grep -qsF "== $1 NOT RUN: " "$scratch/not-run"; then
		result='not run'
	elif ! is_unchanged; then
		return 0 # the pass may be that of other files
	fi
	printf '%s\t%s\t%s\t%s\t%s\n' "$commit" "$1" "$result" $((SECONDS - from)) "$CLUSTERPARTS_SEED" >>"$record"
}

# print_table: the last result of each check, in Markdown. It also has the seeds of all failed runs, because a pass
# with other seeds does not make up for a failure.
print_table() {
	awk -F'\t' -v names="${step_names[*]}" -v commit="$commit with $toolchain" '
		{ result[$2] = $3; seconds[$2] = $4 }
		$3 == "failed" { seeds[$2] = seeds[$2] (seeds[$2] == "" ? "" : ", ") $5 }
		END {
			row = "| %-24s | %-7s | %7s | %-20s |\n"
			printf "\n" row, "check", "result", "seconds", "seeds of failed runs"
			print "|---|---|---|---|"

			count = split(names, name, " ")
			for (i = 1; i <= count; i++) {
				check = name[i]
				if (!(check in result)) result[check] = "to do"
				printf row, check, result[check], seconds[check], seeds[check]
				passes += result[check] == "passed"
				total += seconds[check]
			}
			printf "\n%d of %d checks have passed on %s; the table has %d seconds\n", passes, count, commit, total
		}' "$record"
}
