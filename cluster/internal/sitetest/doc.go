// Package sitetest gives tests a cluster of real processes on Linux. Each machine has a subnet of its own, behind a
// router that checks source addresses as a cloud does, and perhaps behind NAT. It also has its own processes and boot
// ID, so that it can lose power.
package sitetest
