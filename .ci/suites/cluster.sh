# The packages below cluster, with many fresh seeds.
for area in $cluster_areas; do define "$area" 'all tests, by default at scale 10' many_seeds "$area"; done
define pools 'pools with changing leaders and lost answers, 1,000 seeds' pool_seeds WithChangingLeaders
define keeping 'pools that keep and save files, with changing leaders and silent nodes, 1,000 seeds' pool_seeds KeepFiles

pool_seeds() {
	CLUSTERPARTS_SCALE=${CLUSTERPARTS_SCALE:-20} test_package cluster/internal/testing/scenarios -run "TestPools$1" -timeout=55m
}
