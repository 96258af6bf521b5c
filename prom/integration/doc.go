// Package integration tests module prom with the real parts. It is a module of its own, so that prom requires no
// version of clusterparts and works with all of them.
package integration
