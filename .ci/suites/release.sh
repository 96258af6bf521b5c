# What a user gets: the README's commands, the release's files, and known vulnerabilities.
vuln_version=v1.10.0

define gate 'the gate, for everything' .ci/run -all
define missing-programs "the README's tests without any optional program, and without each in turn" without_each_program
define newcomer-root "the README's two commands in a fresh clone, with only Go and no caches, as root" newcomer root
define newcomer-user 'the same as an ordinary user, and then the tests of all modules' newcomer user
define build 'a whole release on a clone; the arm64 programs start in QEMU' whole_release
define vulnerabilities 'known vulnerabilities in linked modules' vulnerabilities
define counts "a put's allocations, bytes and syncs exceed the last release's by at most 5 %" counts

# Only the tests that skip without any optional program can notice that one is missing. They are linked once, and repeated.
without_each_program() {
	local missing
	need_programs $(optional_programs)
	GOFLAGS=${GOFLAGS/ -count=1/}

	readme_tests | matching -v '^(ok|[?]) '
	sed -nE 's|^\{"Action":"skip","Package":"([^"]*)","Test":"([^"/]*).*this machine lacks.*|\1 \2|p' \
		"$results" | sort -u >"$scratch/askers"
	[ -s "$scratch/askers" ] || { echo "no test has asked for a program" && return 1; }

	for missing in $(optional_programs); do
		link_programs "$scratch/without-$missing" gcc as ld $(optional_programs | grep -vxF "$missing")
	done
	in_parallel repeat_askers $(cut -d' ' -f1 "$scratch/askers" | uniq)
}

repeat_askers() { # IMPORT-PATH
	local dir=.${1#"$main_module"} binary=$scratch/${1//\//-}.test tests missing out status=0
	tests=$(awk -v package="$1" '$1 == package { print $2 }' "$scratch/askers" | paste -sd'|')
	go test -c -ldflags=-w -o "$binary" "$dir" || return 1

	for missing in $(optional_programs); do
		if ! out=$(env -C "$dir" PATH="$scratch/without-$missing" CLUSTERPARTS_STRICT= \
			"$binary" -test.short -test.timeout=10m -test.run "^($tests)\$" 2>&1); then
			printf '%s\n%s FAILED without %s\n' "$out" "$dir" "$missing"
			status=1
		fi
	done

	echo "$dir: $tests"
	return $status
}

# The ordinary user may be unable to read the module cache, and gets a copy of what was downloaded.
newcomer() ( # root|user
	commands=$(readme_commands)
	if [ "$1" = root ]; then need_root; else commands+=$'\n'$(readme_all_modules); fi

	home=$(mktemp -d)
	trap 'chmod -R u+w "$home" && rm -rf "$home"' EXIT
	git clone -q --no-hardlinks . "$home/clone"
	link_programs "$home/bin"
	go list -deps -test work >/dev/null
	cp -r "$(go env GOMODCACHE)/cache/download" "$home/modules"

	user=()
	if [ "$1" = user ] && [ "$(id -u)" = 0 ]; then
		chown -R 65534:65534 "$home"
		user=("${as_nobody[@]}")
	fi

	while read -r line; do
		echo "$line"
		time "${user[@]}" env -i -C "$home/clone" HOME="$home" PATH="$home/bin" GOPROXY="file://$home/modules" sh -c "$line" </dev/null
	done <<<"$commands"
)

whole_release() {
	install_emulators
	expect_tests TestWholeRelease
	test_package "$install_test" -timeout=55m -build
}

# GOVULNDB is the URL of Go's vulnerability database, or of a copy.
vulnerabilities() {
	[ -n "${GOVULNDB:-}" ] || not_run "GOVULNDB is not set; the public database is https://vuln.go.dev"
	command -v govulncheck >/dev/null || go install "golang.org/x/vuln/cmd/govulncheck@$vuln_version"
	each_module govulncheck -db "$GOVULNDB" ./...
}

counts() {
	extract_last_release "$scratch/counted"
	count_in "$scratch/counted" >"$scratch/counts-before"
	count_in . >"$scratch/counts-now"
	compare_counts "$scratch/counts-before" "$scratch/counts-now"
}

# count_in TREE: a line "NAME VALUE" for each count. On one thread, the order of goroutines varies least.
count_in() {
	local out
	out=$(go test -C "$1" -v -cpu=1 "$root/.ci/testdata/counts_test.go") || fail "$out"
	sed -n 's/^count //p' <<<"$out"
}

# compare_counts BEFORE NOW: a count that is missing or 0 was not measured, and fails too.
compare_counts() {
	[ -s "$1" ] || fail "nothing was counted"
	awk '
		BEGIN { printf "%-24s %12s %12s\n", "for each put", "last release", "now" }
		FILENAME == ARGV[1] { now[$1] = $2; next }
		{
			verdict = ""
			if (now[$1] > 1.05 * $2) verdict = "  TOO HIGH"
			if (now[$1] <= 0 || $2 <= 0) verdict = "  NOT MEASURED"
			if (verdict != "") failed = 1
			printf "%-24s %12s %12s%s\n", $1, $2, now[$1], verdict
		}
		END { exit failed }' "$2" "$1"
}
