// Package scenarios has only tests. They check whole nodes and clusters through the public API of package cluster,
// mostly in virtual time on a simulated network: see simulation_test.go.
package scenarios
