package state_test

var storageSamples = kindSamples{}
