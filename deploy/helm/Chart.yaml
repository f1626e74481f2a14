apiVersion: v2
name: gateway
description: An API gateway cluster whose rate limits hold for all nodes together
type: application
version: 1.0.0-rc.1
appVersion: 1.0.0-rc.1
kubeVersion: ">= 1.30.0-0"
home: https://github.com/go-api-gateway-pro/gateway
