# All tests under the race detector.
for area in $cluster_areas $part_areas; do define "$area" 'all tests, by default at scale 1' race_area "$area"; done
define gateway "the Gateway API's suite under the race detector" test_package "$gateway_suite" -race -timeout=50m
define etcd "etcd's client and server under the race detector" retry_foreign_race test_package "$etcd_suite" -race -cpu=1 -timeout=50m
define edited 'the packages that were edited since BASE' race_edited

race_area() {
	local dirs
	dirs=$(packages_of "$1")
	CLUSTERPARTS_SCALE=${CLUSTERPARTS_SCALE:-1} race $dirs
}

race_edited() {
	local dirs
	dirs=$(gate edited "$base" | ordinary_packages)
	[ -n "$dirs" ] || not_run "no package with tests was edited since $base"
	race $dirs
}
