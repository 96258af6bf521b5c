// Package scenarios contains only tests. They inject faults of the network, machines, clocks, disks and operators into
// clusters that run in virtual time, and check that the members converge afterwards.
//
// A scenario is a row of a table. After its faults and a quiet period, each live member must have the current state of
// every other live member, see no further member as up, and agree with the others about members that are down.
// Replaying its watch must give the result of All. Close must leave no goroutine.
//
// CLUSTERPARTS_SCALE sets the number of seeds. A failure prints its seed and a history. To repeat it:
//
//	CLUSTERPARTS_SEED=17 go test -count=20 -run 'TestScenarios/swapped_addresses' ./membership/internal/scenarios
//
// The seed determines the scenario's actions and the network's losses, but not the members' own randomness; hence
// -count.
package scenarios
