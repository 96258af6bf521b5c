//go:build !linux

package main

import "log"

func printTimes(int, []string) { log.Fatal("timing a container runtime needs Linux") }
