// Package scenarios has only tests. They check the whole API server through its HTTP API, mostly on clusters that
// package servertest runs in virtual time.
package scenarios
