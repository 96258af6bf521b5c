// Package scenarios has only tests. They check raftstore's guarantees through its public API.
//
// TestLinearizable runs clients against a cluster in virtual time, under every fault that raftstoretest can inject.
// Porcupine checks each history against a model of the store. Each node's final state is also compared, revision by
// revision, with the responses that clients got and the events that watchers saw. A failing history is saved, and can
// be checked again without running a cluster:
//
//	CLUSTERPARTS_HISTORY=/tmp/raftstore-history-17.json go test -run TestSavedHistory ./raftstore/internal/scenarios
//
// A seed determines the test's choices and Raft's timeouts, but not Go's scheduling: with one P, it reproduces its
// history most of the time. So a failing seed is rerun up to 20 times, and the log says whether it failed again.
// To run seed 17 alone:
//
//	CLUSTERPARTS_SEED=17 CLUSTERPARTS_SCALE=0.001 go test -run TestLinearizable ./raftstore/internal/scenarios
//
// TestLinearizableUnderLoad crosses each fault with an overload, and also checks goodput, errors, locks and recovery.
//
// TestTTLsAndAddsAreLinearizable adds jumping clocks to those faults. Its model knows the true time: no key may expire
// early or come back, and with correct clocks and a sound network none may be found late.
//
// TestFailureToleranceHolds lets disks, clocks, certificates, ports and links fail. One faulty server must not stop the
// others, and writes must go on after as many servers have stopped as the quorum allowed. To run 1,000 seeds:
//
//	CLUSTERPARTS_SCALE=10 go test -timeout 1h -run TestFailureToleranceHolds ./raftstore/internal/scenarios
//
// TestDiskCorruption damages a node's files. The tests in process_*_test.go kill and suspend real processes, with real
// disks and connections.
package scenarios
