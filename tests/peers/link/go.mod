module link

go 1.26.0
