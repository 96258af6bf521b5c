// Package recipes has Examples to copy into a program that embeds raftstore: sessions, a rate limiter, a work queue, a
// cron job, forwarding HTTP to the leader, and sharing the application's port. The package has nothing to import.
//
// docs/parts/raftstore-recipes.md states what each recipe guarantees.
package recipes
