apiVersion: v2
name: quorate
description: A coordination service with locks, watches and a service registry
type: application
version: 0.10.0
appVersion: 0.10.0
kubeVersion: ">=1.27.0-0"
