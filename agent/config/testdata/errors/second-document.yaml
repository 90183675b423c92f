mode: Report
gracePeriod: 1m
---
mode: Enforce
