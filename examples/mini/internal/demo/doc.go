// Package demo runs mini on three simulated machines, and checks what they do. A machine is a network namespace on a
// switch that no packet leaves. The demo needs Linux, the program ip, and root or user namespaces.
package demo
