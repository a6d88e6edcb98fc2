package main

import (
	"bytes"
	"fmt"
	"strconv"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
)

// Instances are numbered, and an instance's address encodes its number in two octets of three digits. Every API
// carries the address as text, so one cheap search finds the instances in a response of any format.
const (
	serviceName   = "web"
	servicePort   = 8080
	addressPrefix = "10.200."
	firstOctet    = 100
	octetCount    = 150
	addressCount  = octetCount * octetCount
)

func instanceID(instance int) string { return fmt.Sprint(serviceName, "-", instance) }

func instanceAddress(instance int) string {
	return fmt.Sprintf("%s%d.%d", addressPrefix, firstOctet+instance/octetCount, firstOctet+instance%octetCount)
}

func instanceEndpoint(instance int) string {
	return fmt.Sprint(instanceAddress(instance), ":", servicePort)
}

func quorateInstance(instance int) *pb.Instance {
	return quorate.NewInstance(instanceID(instance), instanceAddress(instance), servicePort)
}

// findInstances calls found for each instance's address in a response.
func findInstances(response []byte, found func(instance int)) {
	for {
		_, response, _ = bytes.Cut(response, []byte(addressPrefix))
		if len(response) < len("100.100") {
			return
		}
		high, highErr := strconv.Atoi(string(response[:3]))
		low, lowErr := strconv.Atoi(string(response[4:7]))
		if highErr == nil && lowErr == nil {
			found((high-firstOctet)*octetCount + low - firstOctet)
		}
	}
}
