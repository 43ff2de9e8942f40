module link

go 1.27.0
