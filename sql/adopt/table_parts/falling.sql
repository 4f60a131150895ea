t.{column} desc
