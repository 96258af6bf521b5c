// Package watch implements a store's watches. A change wakes only the goroutines that it affects: watchers of a span of
// keys ([Cursor]), waiters on one key ([KeyWaiter]) and waiters for a revision or log index ([IndexWaiters]). The
// package starts no goroutine, and only [Hub.Run] uses timers.
package watch
