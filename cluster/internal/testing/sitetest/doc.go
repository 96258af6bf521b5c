// Package sitetest gives tests a cluster of real processes on Linux. Each machine has a subnet of its own, behind a
// router that checks source addresses as a cloud does, and perhaps behind NAT. Its node runs in a box of package box,
// so that it can lose power.
package sitetest
