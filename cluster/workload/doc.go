// Package workload says what is to run, and keeps it so.
package workload
