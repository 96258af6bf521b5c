// Package platformtest runs clusters of real processes on other platforms: builds for several systems together,
// replicas with the memory of a small device, and the last release beside this one. It has no code but these tests,
// which the suites platforms and upgrade run.
package platformtest
