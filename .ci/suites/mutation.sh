# Mutation tests: a test must detect each patch in a testdata/faults folder.
for area in $cluster_areas $part_areas; do define "$area" 'the patches of this area' faults_in_area "$area"; done
define edited 'the patches of the files that were edited since BASE' faults_in_edited_files

faults_in_area() {
	local patches
	patches=$(fault_patches . | in_area "$1")
	.ci/faults $patches
}

faults_in_edited_files() {
	local patch patches=()

	for patch in $(fault_patches .); do
		if ! git diff --quiet "$base" -- "$patch" $(git apply --numstat "$patch" | cut -f3); then
			patches+=("$patch")
		fi
	done

	[ ${#patches[@]} -gt 0 ] || not_run "no patch is for a file that was edited since $base"
	.ci/faults "${patches[@]}"
}
