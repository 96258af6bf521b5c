// Package platformtest runs clusters of real processes on other platforms: builds for several systems together, and
// replicas with the memory of a small device. It has no code but these tests, which the suite platforms runs.
package platformtest
