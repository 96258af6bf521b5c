// Package demo tells the orchestrator's story on simulated machines, with the commands that an operator would type, and
// checks each step.
package demo
